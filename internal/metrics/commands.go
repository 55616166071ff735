package metrics

import (
	"cmp"
	"maps"
	"slices"
	"sync"
)

// CommandTotals counts the outcomes of one command of a raftstate service.
type CommandTotals struct {
	Service, Command                    string
	Applied, Rejected, Refused, Unknown Total
}

// commands holds the CommandTotals of a node or a host.
type commands struct {
	mu     sync.Mutex
	byName map[[2]string]*CommandTotals
	host   *commands
}

// Command returns the counters of a service's command, which it adds if they are missing.
func (c *commands) Command(service, command string) *CommandTotals {
	c.mu.Lock()
	defer c.mu.Unlock()
	name := [2]string{service, command}
	if t := c.byName[name]; t != nil {
		return t
	}
	t := &CommandTotals{Service: service, Command: command}
	if c.host != nil {
		host := c.host.Command(service, command)
		t.Applied.host, t.Rejected.host, t.Refused.host, t.Unknown.host = &host.Applied, &host.Rejected, &host.Refused, &host.Unknown
	}
	if c.byName == nil {
		c.byName = map[[2]string]*CommandTotals{}
	}
	c.byName[name] = t
	return t
}

// Commands returns the counters of all commands, sorted by their names.
func (c *commands) Commands() []*CommandTotals {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.SortedFunc(maps.Values(c.byName), func(a, b *CommandTotals) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Command, b.Command))
	})
}
