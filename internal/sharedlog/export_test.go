package sharedlog

// QuickFS exports quickFS to the external tests. They must be external because they use package
// rafttest, which imports this package.
type QuickFS = quickFS
