package main

import (
	"testing"
	"time"
)

// TestMatrix lives through every scenario with the newest release: in both mixes,
// and in an upgrade and back.
func TestMatrix(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	m := matrix{releases: releases[:1], short: true, parallel: 3, options: options{
		peers: defaultPeers(), clients: 4, pace: 5 * time.Millisecond, seed: uint64(time.Now().UnixNano()), out: t.Output(),
	}}
	if err := m.run(t.Context()); err != nil {
		t.Fatal(err)
	}
}
