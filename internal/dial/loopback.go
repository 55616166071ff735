package dial

import (
	"context"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Listed is the advertised address of a server that knows the addresses of its cluster before it
// listens. It is a net.Addr.
type Listed struct {
	HostPort
	Servers []string
}

// lookupTimeout limits the time for which a start waits for the names of all other servers.
const lookupTimeout = time.Second

// WarnOfLoopback logs a warning if a server that other machines must reach listens on a loopback
// address because of a host name. listen is the configured address, and bound is the listener's.
func WarnOfLoopback(logger hclog.Logger, listen string, bound, advertised net.Addr) {
	name := hostOf(listen)
	if !isLoopback(hostOf(bound.String())) || net.ParseIP(name) != nil {
		return
	}
	if host := hostOf(advertised.String()); host != name && !isLoopback(host) {
		return // a proxy on this machine may serve the advertised address
	}
	var needsNetwork bool
	if listed, ok := advertised.(Listed); ok && len(listed.Servers) > 0 {
		needsNetwork = !areAllLocal(listed.Servers)
	} else {
		needsNetwork = namesThisMachine(name, hostOf(bound.String()))
	}
	if needsNetwork {
		logger.Warn("this server's name resolves to a loopback address, which other machines can't reach",
			"name", name, "address", bound.String(),
			"hint", "correct the name in /etc/hosts, or listen on an address of the network; for a cluster on one machine, use localhost")
	}
}

// areAllLocal reports whether all addresses are known to lead to the loopback interface.
func areAllLocal(addresses []string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	for _, address := range addresses {
		ips, err := net.DefaultResolver.LookupHost(ctx, hostOf(address))
		if err != nil || !slices.ContainsFunc(ips, isLoopback) {
			return false
		}
	}
	return true
}

// namesThisMachine reports whether a name with a loopback address is the machine's own, which
// installers put into /etc/hosts. Any other such name was given that address on purpose.
func namesThisMachine(name, ip string) bool {
	const ownOnDebian = "127.0.1.1"
	own, _ := os.Hostname() // an unknown name matches nothing
	own, _, _ = strings.Cut(own, ".")
	name, _, _ = strings.Cut(name, ".")
	return name != "localhost" && (ip == ownOnDebian || strings.EqualFold(name, own))
}

// hostOf returns the host of an address, or "" if the address is malformed.
func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

func isLoopback(ip string) bool { return net.ParseIP(ip).IsLoopback() }

// IsLoopback reports whether the host of hostPort is localhost or a loopback IP address. It resolves
// no name.
func IsLoopback(hostPort string) bool {
	host := hostOf(hostPort)
	return strings.EqualFold(host, "localhost") || isLoopback(host)
}
