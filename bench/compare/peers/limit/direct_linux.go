package main

import "syscall"

// directFlag opens a file so that writes bypass the page cache.
const directFlag = syscall.O_DIRECT
