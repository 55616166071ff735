package fuzzy

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// This file runs seeds in child processes. If a child crashes, deadlocks or hangs, only its
// current seed fails, and the other seeds continue.

// patience is how long one seed may take, in real time, before it counts as hung.
const patience = 10 * time.Minute

// resultPrefix starts each line of a child process's output that holds the result of a seed.
const resultPrefix = "RESULT "

// player is a child process that runs one seed after the other.
type player struct {
	command func() *exec.Cmd

	cmd    *exec.Cmd // nil if no process is running
	seeds  io.WriteCloser
	output *bufio.Reader
	said   bytes.Buffer // the process's stdout, without the result lines
	errors bytes.Buffer // the process's stderr; complete once the process has ended
}

// play runs a seed in the child process, and starts that process first if necessary.
func (p *player) play(seed uint64) outcome {
	if p.cmd == nil {
		if err := p.start(); err != nil {
			return died(seed, err, "")
		}
	}
	process := p.cmd.Process
	// SIGQUIT makes the process print its goroutines.
	timer := time.AfterFunc(patience, func() { process.Signal(syscall.SIGQUIT) })
	defer timer.Stop()
	fmt.Fprintln(p.seeds, seed) // a failed write shows up below as a missing result
	o, err := p.result()
	if err != nil {
		err = fmt.Errorf("the process has ended or was killed after %v: %w", patience, p.end(err))
		return died(seed, err, p.said.String()+p.errors.String())
	}
	return o
}

func (p *player) start() (err error) {
	cmd := p.command()
	p.said.Reset()
	p.errors.Reset()
	cmd.Stderr = &p.errors
	if p.seeds, err = cmd.StdinPipe(); err != nil {
		return err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	p.output = bufio.NewReader(out)
	if err := cmd.Start(); err != nil {
		return err
	}
	p.cmd = cmd
	return nil
}

// result reads the next result line from the child process. All other output is collected in
// p.said.
func (p *player) result() (o outcome, err error) {
	for {
		line, err := p.output.ReadString('\n')
		if err != nil {
			p.said.WriteString(line)
			return o, err
		}
		if text, ok := strings.CutPrefix(line, resultPrefix); ok {
			return o, json.Unmarshal([]byte(text), &o)
		}
		p.said.WriteString(line)
	}
}

// end waits for the process to exit. It returns the process's error, or err if the process
// exited cleanly.
func (p *player) end(err error) error {
	if p.cmd == nil {
		return err
	}
	p.seeds.Close()
	if exit := p.cmd.Wait(); exit != nil {
		err = exit
	}
	p.cmd = nil
	return err
}

// died returns the outcome of a seed whose process ended without printing a result.
func died(seed uint64, err error, output string) outcome {
	return outcome{Seed: seed, Failures: []failure{{Property: "process died", Detail: err.Error()}}, Story: output}
}

// serve runs in the child process. It reads seeds from in, runs them, and writes their
// outcomes to out.
func serve(in io.Reader, out io.Writer, play func(uint64) outcome) error {
	var seed uint64
	for {
		if _, err := fmt.Fscan(in, &seed); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		text, err := json.Marshal(play(seed))
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "%s%s\n", resultPrefix, text)
	}
}

// keep writes the details of a failed seed to a file, and returns the file's name.
func keep(dir string, o outcome) (string, error) {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return "", err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d, %v of virtual time\n", o.Seed, o.Virtual)
	for _, f := range o.Failures {
		fmt.Fprintf(&b, "%s: %s\n", f.Property, f.Detail)
	}
	if o.Events == nil {
		fmt.Fprintf(&b, "\n%v\n", &o.Counts)
	}
	fmt.Fprintf(&b, "\n%s", o.Story)
	name := fmt.Sprintf("%s/seed-%d.txt", dir, o.Seed)
	return name, os.WriteFile(name, []byte(b.String()), 0o666)
}
