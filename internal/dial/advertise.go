package dial

import (
	"errors"
	"net"
	"strings"
)

var (
	errNotTCP          = errors.New("local address is not a TCP address")
	errNotAdvertisable = errors.New("local bind address is not advertisable")
)

// CheckAdvertised returns an error if other servers cannot dial addr.
func CheckAdvertised(addr net.Addr) error {
	if tcp, ok := addr.(*net.TCPAddr); ok {
		if tcp.IP == nil || tcp.IP.IsUnspecified() {
			return errNotAdvertisable
		}
		return nil
	}
	if !strings.HasPrefix(addr.Network(), "tcp") {
		return errNotTCP
	}
	host, _, err := net.SplitHostPort(addr.String())
	if err != nil || host == "" {
		return errNotAdvertisable
	}
	return nil
}

// IsOnlyBound reports whether a server advertises the address of a listener on every interface,
// such as "[::]:7000", although its configured address names a host. Such an address leads to the
// dialer's own machine, and says nothing about where the server is.
func IsOnlyBound[A ~string](advertised, configured A) bool {
	return advertised != configured && namesNoHost(string(advertised)) && !namesNoHost(string(configured))
}

// MayBeAt reports whether a server that advertises one address may be the one at the configured
// address. Of a listener on every interface, only the port is known.
func MayBeAt[A ~string](advertised, configured A) bool {
	_, port, _ := net.SplitHostPort(string(advertised))
	return advertised == configured || IsOnlyBound(advertised, configured) && strings.HasSuffix(string(configured), ":"+port)
}

func namesNoHost(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && (host == "" || net.ParseIP(host).IsUnspecified())
}
