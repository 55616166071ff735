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
