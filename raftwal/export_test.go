package raftwal

// Must is for the tests that use package rafttest, which imports this one.
var Must = must
