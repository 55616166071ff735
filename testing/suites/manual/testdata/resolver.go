package main

import (
	"context"
	"net"
	"os"
)

// TestKubernetes adds this file to the programs that it builds, so that they ask only the test's name server.
func init() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", os.Getenv("NAME_SERVER"))
	}}
}
