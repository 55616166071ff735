//go:build !linux

package main

// directFlag is zero on this system, so writes go through the page cache.
const directFlag = 0
