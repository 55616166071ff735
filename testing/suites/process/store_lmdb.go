//go:build lmdb

package main

func init() { stores = append(stores, "lmdb") }
