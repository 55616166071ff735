// The histories with hashicorp/raft v1.8.0.
package main

import "github.com/hashicorp/raft/testing/seams/histories"

func main() { histories.Main() }
