package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// runReplay is the subcommand "kv replay", with which docs/guides/replay.md undoes a command. It
// returns the process's exit code.
func runReplay(args []string, stdout, stderr io.Writer) int {
	var options raftnode.ReplayOptions
	fs := flag.NewFlagSet("kv replay", flag.ContinueOnError)
	fs.SetOutput(stderr)
	backup := fs.String("backup", "", "`file` of a backup to begin with (default: the oldest snapshot that the log continues)")
	output := fs.String("output", "", "new `file` for a backup of the last state")
	fs.Uint64Var(&options.Before, "before", 0, "`index` of the entry before which to stop")
	fs.Func("skip", "`index` of a command to leave out; may be repeated", func(text string) error {
		index, err := strconv.ParseUint(text, 10, 64)
		options.Skip = append(options.Skip, index)
		return err
	})
	switch err := fs.Parse(args); {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil || fs.NArg() != 1:
		fmt.Fprintln(stderr, "usage: kv replay [flags] DIRECTORY, which lists the commands in the log of a stopped node")
		return exitUsage
	}
	if err := replay(fs.Arg(0), *backup, *output, options, stdout); err != nil {
		fmt.Fprintln(stderr, err)
		return exitFailed
	}
	return 0
}

// replay prints a line for each command in dir, and one for the last state. backup and output name
// files, or are empty.
func replay(dir, backup, output string, options raftnode.ReplayOptions, stdout io.Writer) (err error) {
	if backup != "" {
		file, err := os.Open(backup)
		if err != nil {
			return err
		}
		defer file.Close()
		options.Backup = file
	}
	if output != "" {
		file, openErr := os.OpenFile(output, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if openErr != nil {
			return openErr
		}
		defer func() {
			if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
				os.Remove(output)
			}
		}()
		options.Output = file
	}
	f, lines := newFSM(), bufio.NewWriter(stdout)
	for step, err := range raftnode.Replay(raftnode.Config{Dir: dir, Raft: &raft.Config{Version: ownVersion}}, f, options) {
		if err != nil {
			return errors.Join(err, lines.Flush())
		}
		if step.Command != nil {
			fmt.Fprintln(lines, describeStep(step))
		}
	}
	fmt.Fprintf(lines, "the state has %d keys and %d bytes\n", f.summary().keys, f.summary().bytes)
	return lines.Flush()
}

var opNames = map[op]string{opPut: "put", opDelete: "delete", opDeletePrefix: "delete-prefix"}

func describeStep(step raftnode.Step) string {
	line := fmt.Sprintf("%d %s ", step.Index, step.Time.Format(time.RFC3339))
	if c, err := decodeCommand(step.Command); err == nil && opNames[c.op] != "" {
		line += fmt.Sprintf("%s %q", opNames[c.op], c.key)
	} else {
		line += fmt.Sprintf("other %.40q", step.Command)
	}
	if step.Skipped {
		line += " (skipped)"
	}
	if step.MaybeUncommitted {
		line += " (may not be committed)"
	}
	return line
}
