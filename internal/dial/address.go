package dial

import (
	"net"
	"net/netip"
)

// HostPort is a TCP address whose host name is resolved each time that it is dialed. It is a
// net.Addr.
type HostPort string

// Network returns "tcp".
func (HostPort) Network() string { return "tcp" }

func (a HostPort) String() string { return string(a) }

// BypassesName reports whether a member's configured address has a host name, and its new one has
// none.
func BypassesName[A ~string](configured, address A) bool {
	return isHostName(configured) && !isHostName(address)
}

// isHostName reports whether an address contains a host name. A name stays valid when the server's
// IP changes, so the configuration keeps it, and a discovered IP is used only while the name does
// not work.
func isHostName[A ~string](a A) bool {
	host, _, err := net.SplitHostPort(string(a))
	if err != nil {
		return false
	}
	_, err = netip.ParseAddr(host)
	return err != nil
}
