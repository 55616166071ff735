// The histories with this library.
package main

import "github.com/hashicorp/raft/testing/seams/histories"

func main() { histories.Main() }
