package raftadmin

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft/raftgroups"
)

// hostPage is the data of a host's status page.
type hostPage struct {
	raftgroups.Status
	Health   Health
	Summary  string
	DiskText string
	Lists    []groupList
}

// groupList is a titled list of links to groups.
type groupList struct {
	Title string
	Links []link
	More  int // how many groups are left out because the list is too long
}

type link struct{ Name, Path string }

// maxLinks limits the number of groups in each list of the status page, which a browser fetches every second.
const maxLinks = 200

func newHostPage(s raftgroups.Status, groups []string) hostPage {
	p := hostPage{Status: s}
	p.Health, p.Summary = judgeHost(&s)
	p.DiskText = fmt.Sprintf("Its log has %s, and a write takes %s.", megabytes(s.Disk.LogBytes), span(s.Disk.WriteTime.Duration))
	p.addList("Groups without a leader", s.Leaderless)
	p.addList("Groups that are stored but not running", s.Stopped)
	p.addList("All groups", groups)
	return p
}

func (p *hostPage) addList(title string, groups []string) {
	if len(groups) == 0 {
		return
	}
	l := groupList{Title: title, More: max(0, len(groups)-maxLinks)}
	for _, name := range groups[:len(groups)-l.More] {
		l.Links = append(l.Links, link{name, groupPath(name)})
	}
	p.Lists = append(p.Lists, l)
}

// judgeHost returns the health of a host of many groups, and a sentence on its worst problem. A host sees
// failed followers only in the groups that it leads, so the best verdict is weaker than that on a cluster.
func judgeHost(s *raftgroups.Status) (Health, string) {
	var silent []string
	for _, p := range s.Peers {
		if p.Unreachable > 0 {
			silent = append(silent, string(p.ID))
		}
	}
	foreign := slices.IndexFunc(s.Joining, func(j raftgroups.Joining) bool { return j.Foreign })
	const led = "Every running group has a leader"
	switch {
	case s.Disk.Error != "":
		return Stopped, "This host has stopped: " + s.Disk.Error
	case len(s.Leaderless) > 0:
		return Stopped, fmt.Sprintf("Nothing can be written in %d of %d groups: they have no leader.", len(s.Leaderless), s.Running)
	case foreign >= 0:
		return Degraded, fmt.Sprintf("This host can't join the group %q: %s.", s.Joining[foreign].Group, s.Joining[foreign].Reason)
	case len(silent) > 0:
		return Degraded, led + ", but " + subject(silent, "does", "do") + " not answer."
	case s.Disk.Stalled || s.Disk.WriteTime.Duration > slowWrite:
		return Degraded, led + ", but this host's disk is slow or hangs."
	case len(s.Stopped) > 0:
		return Degraded, fmt.Sprintf("This host runs only %d of its %d groups.", s.Running, s.Running+len(s.Stopped))
	default:
		return Well, led + "."
	}
}
