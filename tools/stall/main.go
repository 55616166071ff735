//go:build unix

// Stall runs a test binary, and pauses it for 1.1 s after every 1 to 3 s, as an overloaded machine
// might. A pause outlasts the default timeouts of a second, so it shows which tests look only once
// or assume that the leader stays. The processes that a test starts keep running.
//
// `make soak PART=stall` passes it to go test -exec. To repeat one test:
//
//	go build -o .bin/stall ./tools/stall
//	go test -exec "$PWD/.bin/stall" -count 20 -run TestRaftctl ./raftadmin
package main

import (
	"context"
	"errors"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"
)

const pause = 1100 * time.Millisecond

func main() {
	log.SetFlags(0)
	log.SetPrefix("stall: ")
	if len(os.Args) < 2 {
		log.Fatal("usage: stall PROGRAM [ARGUMENT...]")
	}
	// If a signal ended this process during a pause, its child would stay stopped.
	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[1], os.Args[2:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		log.Fatal(err)
	}
	go keepPausing(cmd.Process)
	if err := cmd.Wait(); err != nil {
		log.Fatal(err)
	}
}

// keepPausing pauses a process until it has ended. The first pause may come at once, so that it can
// hit a short run too.
func keepPausing(p *os.Process) {
	send := func(sig os.Signal) bool {
		err := p.Signal(sig)
		if err != nil && !errors.Is(err, os.ErrProcessDone) {
			log.Fatal(err)
		}
		return err == nil
	}
	time.Sleep(rand.N(2 * time.Second))
	for send(syscall.SIGSTOP) {
		time.Sleep(pause)
		send(syscall.SIGCONT)
		time.Sleep(time.Second + rand.N(2*time.Second))
	}
}
