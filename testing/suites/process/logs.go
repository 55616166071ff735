package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

// logSays reports whether the node's log contains text after the byte offset.
func (n *node) logSays(offset int64, text string) bool {
	rest, err := n.LogSince(offset)
	return err == nil && strings.Contains(rest, text)
}

// alarms are texts that Go's runtime, its race detector and net/http print after a crash, a
// race or a panic. No node's log may contain one.
var alarms = []string{"panic:", "panic serving", "fatal error:", "DATA RACE", "unexpected signal"}

// checkLog looks for alarms in a log.
func checkLog(name string, log io.Reader) error {
	var wrong suite.Findings
	lines := bufio.NewReader(log)
	for no := 1; ; no++ {
		line, err := lines.ReadString('\n')
		for _, a := range alarms {
			if strings.Contains(line, a) {
				wrong.Add("%s:%d: %s", name, no, strings.TrimSpace(line))
			}
		}
		if errors.Is(err, io.EOF) {
			return wrong.Err()
		} else if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
}

// checkLog looks for alarms in the node's log.
func (n *node) checkLog() error {
	f, err := os.Open(n.LogPath)
	if err != nil {
		return err
	}
	defer f.Close()
	return checkLog(n.LogPath, f)
}
