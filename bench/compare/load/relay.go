package load

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"
)

// This file puts distance between the nodes. A relay forwards the TCP connections to one address,
// and delays both directions. The relays run in a process of their own, so that they do not wait
// for a node's goroutines, and their CPU time is not counted.

// relayEnv is set in the environment of the process that runs the relays.
const relayEnv = "RAFT_COMPARE_RELAYS"

// A relayOrder asks the process of the relays for a new relay. The answer is the relay's address.
type relayOrder struct {
	Target string
	Delay  time.Duration
}

// Reach returns the address that the other nodes must dial to reach a node that listens at target.
// With -delay that is a new relay, and otherwise target itself. Only one goroutine at a time may
// call Reach.
func (f Flags) Reach(target string) (address string, err error) {
	if f.relays == nil {
		return target, nil
	}
	if err = f.relays.Send(relayOrder{target, f.Delay}); err == nil {
		err = f.relays.Receive(&address)
	}
	if err != nil {
		return "", fmt.Errorf("the process of the relays has failed: %w", err)
	}
	return address, nil
}

// serveRelays starts a relay for each order on standard input, until the parent closes that input.
func serveRelays() error {
	orders, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for order := (relayOrder{}); orders.Decode(&order) == nil; {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		go order.serve(listener)
		if err := answers.Encode(listener.Addr().String()); err != nil {
			return err
		}
	}
	return nil
}

// serve relays the listener's connections until the listener is closed.
func (o relayOrder) serve(listener net.Listener) {
	for {
		near, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			far, err := net.Dial("tcp", o.Target)
			if err != nil {
				near.Close() // The node has not started yet, and the caller will dial again.
				return
			}
			go copyLate(near, far, o.Delay)
			copyLate(far, near, o.Delay)
		}()
	}
}

// copyLate writes everything that it reads from src to dst, after the delay. It closes dst at the
// end.
func copyLate(dst io.WriteCloser, src io.Reader, delay time.Duration) {
	type packet struct {
		data []byte
		due  time.Time
	}
	// The line holds far more packets than arrive within the delay.
	line := make(chan packet, 1<<12)
	go func() {
		defer close(line)
		buf := make([]byte, 64<<10)
		for {
			n, err := src.Read(buf)
			if n > 0 {
				line <- packet{bytes.Clone(buf[:n]), time.Now().Add(delay)}
			}
			if err != nil {
				return
			}
		}
	}()
	defer dst.Close()
	for p := range line {
		time.Sleep(time.Until(p.due))
		_, _ = dst.Write(p.data) // If dst is broken, the other direction closes src.
	}
}

// withRelays runs a workload, beside a process for relays if f asks for a delay.
func withRelays(f Flags, workload func(Flags) (Metrics, error)) (m Metrics, err error) {
	if f.Delay > 0 {
		if f.relays, err = startChild(relayEnv, nil); err != nil {
			return nil, fmt.Errorf("starting the process of the relays: %w", err)
		}
		defer func() { err = errors.Join(err, f.relays.Stop()) }()
	}
	return workload(f)
}
