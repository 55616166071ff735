package sharedlog

// QuickFS is for the tests that use package rafttest, which imports this one.
type QuickFS = quickFS
