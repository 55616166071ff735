package raftwal

// Must exports must to the external tests. They must be external because they use package rafttest,
// which imports this package.
var Must = must
