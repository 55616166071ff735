package dial

import (
	"errors"
	"fmt"
	"net"
)

// ExplainListen adds advice to the error from listening on an address that does not belong to this
// machine, and returns any other error unchanged. The advice names the fields Advertise and Listen,
// so the calling package's Config must have them.
func ExplainListen(err error, address string) error {
	if !errors.Is(err, notLocal) && !errors.As(err, new(*net.DNSError)) {
		return err
	}
	// Cannot fail: net.Listen has parsed the address already.
	host, port, _ := net.SplitHostPort(address)
	return fmt.Errorf("%w: this machine does not have the address %q. If others reach it there through NAT, a proxy or a container's port, "+
		"keep that address in Advertise, and set Listen to one of this machine, such as %q", err, host, ":"+port)
}
