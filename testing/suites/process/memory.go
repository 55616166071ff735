package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// forgetPeak resets the peak that peakMemory reports, if the system permits that.
func (n *node) forgetPeak() {
	_ = n.process("clear_refs", func(path string) error { return os.WriteFile(path, []byte("5"), 0) })
}

// peakMemory returns the peak resident memory of the node's process in bytes, since its start
// or the last forgetPeak.
func (n *node) peakMemory() (size int64, err error) {
	err = n.process("status", func(path string) error {
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		_, rest, _ := strings.Cut(string(text), "VmHWM:")
		kilobytes, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
		size, err = strconv.ParseInt(kilobytes, 10, 64)
		size <<= 10
		return err
	})
	return size, err
}

// process calls f with the path of a file in the /proc directory of the node's process.
func (n *node) process(file string, f func(path string) error) error {
	live := n.Current()
	if live == nil {
		return fmt.Errorf("%s: %w", n.id, child.ErrDown)
	}
	if err := f(fmt.Sprintf("/proc/%d/%s", live.Pid(), file)); err != nil {
		return fmt.Errorf("memory of %s: %w", n.id, err)
	}
	return nil
}
