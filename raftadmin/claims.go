package raftadmin

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/raftadmin/internal/words"
)

// This file deals with servers that claim a member's ID at another address, and that no leader has
// listed there (R33). Only the operator knows whether such a server is the member, or a machine
// that was replaced.

// claimAdvice is a claim with the advice on it.
type claimAdvice struct {
	phrase.Claim
	text string
}

// refusedClaim returns the claim that a leader keeps refusing, if there is one. s may be nil.
func refusedClaim(s *raft.Status) (phrase.Claim, bool) {
	return phrase.ReadClaim(ownProblem(s, health.Stranger).Error)
}

// hasNotAsked reports whether a leader refuses a claim only because its server has not asked for the
// move.
func (v *clusterView) hasNotAsked(c phrase.Claim) bool {
	return slices.ContainsFunc(v.answers, func(a statusAnswer) bool {
		refused, _ := refusedClaim(a.status)
		return refused == c && strings.Contains(ownProblem(a.status, health.Stranger).Error, phrase.NotAsked)
	})
}

// listedAddress returns the address that a server's configuration has for an ID, or "".
func listedAddress(s *raft.Status, id raft.ServerID) raft.ServerAddress {
	if i := slices.IndexFunc(s.Members, func(m raft.Member) bool { return m.ID == id }); i >= 0 {
		return s.Members[i].Address
	}
	return ""
}

// claimOf returns the claim of the server s, by the configuration of the server witness.
func claimOf(s, witness *raft.Status) phrase.Claim {
	return phrase.Claim{ID: string(s.ID), Configured: string(listedAddress(witness, s.ID)), Other: string(hostcall.AddressOfServer(*s))}
}

// waitAfterMove returns why a server that is not at its listed address has no leader, in its own
// words, or "" if it gives no reason. s may be nil.
func waitAfterMove(s *raft.Status) string {
	if reason := ownProblem(s, health.NoLeader).Error; reason != "" && !lists(s, s.ID, hostcall.AddressOfServer(*s)) {
		return reason + "."
	}
	return ""
}

// overrules reports whether a lists b elsewhere than b does, and seems to know better. A replaced
// machine may have the longer log, but it has not seen its replacement committed.
func overrules(a, b *raft.Status) bool {
	refused, _ := refusedClaim(a)
	there := listedAddress(a, b.ID)
	return there != "" && there != listedAddress(b, b.ID) && (refused == claimOf(b, a) || a.CommitIndex > b.CommitIndex)
}

// refusedClaims returns the claims that servers refuse. A refusal is reported for a while after its
// end, and its server may be behind, so those that the cluster has overtaken are left out.
func (v *clusterView) refusedClaims() (claims []phrase.Claim) {
	for _, a := range v.answers {
		c, ok := refusedClaim(a.status)
		if ok && a.status.Role != raft.RoleLeader && v.isSeenElsewhere(c) {
			continue // only a leader renews its refusal, so this one has the address of an earlier start
		}
		if ok && lists(v.latestStatus, raft.ServerID(c.ID), raft.ServerAddress(c.Configured)) && !v.hasMemberAt(raft.ServerAddress(c.Other)) {
			claims = append(claims, c)
		}
	}
	return claims
}

// isSeenElsewhere reports whether a server with the ID of a claim answers at a third address, or a
// leader refuses one there.
func (v *clusterView) isSeenElsewhere(c phrase.Claim) bool {
	return slices.ContainsFunc(v.answers, func(a statusAnswer) bool {
		if a.status == nil {
			return false
		}
		seen := claimOf(a.status, v.latestStatus)
		if refused, ok := refusedClaim(a.status); ok && a.status.Role == raft.RoleLeader {
			seen = refused
		}
		return seen.ID == c.ID && seen.Other != c.Other && seen.Other != c.Configured && !v.hasMemberAt(raft.ServerAddress(seen.Other))
	})
}

// hasMemberAt reports whether a member that advertises address has answered at its configured one.
func (v *clusterView) hasMemberAt(address raft.ServerAddress) bool {
	return slices.ContainsFunc(v.answers, func(a statusAnswer) bool {
		return a.status != nil && a.status.Address == address && lists(v.latestStatus, a.status.ID, a.address)
	})
}

// adviseClaims returns the advice on each claim that a server refuses, or that an answer shows.
func (v *clusterView) adviseClaims() (all []claimAdvice) {
	add := func(c phrase.Claim, advise func(phrase.Claim) string) {
		if !slices.ContainsFunc(all, func(a claimAdvice) bool { return a.Claim == c }) {
			all = append(all, claimAdvice{c, advise(c)})
		}
	}
	for _, c := range v.refusedClaims() {
		add(c, v.adviseClaim)
	}
	for _, a := range v.answers {
		if a.status == nil {
			continue
		}
		c := claimOf(a.status, v.latestStatus)
		if c.Other == c.Configured { // the advertised address names no host
			c.Other = string(a.address)
		}
		switch wait := waitAfterMove(a.status); {
		case !v.hasDuplicateID(a):
			if wait != "" && v.member(a.status.ID) != nil {
				add(c, func(phrase.Claim) string { return wait })
			}
		case v.mayHaveJustMoved(a.status) || !v.hasLeader() && v.mayKnowBetter(a.status):
			add(c, adviseUndecidedClaim)
		default:
			add(c, v.adviseClaim)
		}
	}
	return all
}

// listsItselfElsewhere reports whether a server's configuration differs from the cluster's about
// that server. That of a member which has merely moved does not.
func (v *clusterView) listsItselfElsewhere(s *raft.Status) bool {
	return len(s.Members) > 0 && listedAddress(s, s.ID) != listedAddress(v.latestStatus, s.ID)
}

// mayHaveJustMoved reports whether a server may be the member, after a move so quick that the
// leader has not missed it at its configured address yet.
func (v *clusterView) mayHaveJustMoved(s *raft.Status) bool {
	m := v.member(s.ID)
	return lists(s, s.ID, m.Address) && v.mayHaveDiedUnnoticed(m.Replication, v.statusAnswerOf(m.ID, m.Address))
}

// mayKnowBetter reports whether a server may be right about its own address, against a cluster
// without a leader. It is not if the commits have passed its log, or if a majority contradicts it.
func (v *clusterView) mayKnowBetter(s *raft.Status) bool {
	if !v.listsItselfElsewhere(s) || listedAddress(s, s.ID) != "" && s.LastIndex < v.latestStatus.CommitIndex {
		return false
	}
	voters, against := 0, 0
	for _, m := range v.latestStatus.Members {
		if m.Voter {
			voters++
			if other := v.statusAnswerOf(m.ID, m.Address).status; other != nil && lists(other, s.ID, v.member(s.ID).Address) {
				against++
			}
		}
	}
	return 2*against <= voters
}

// adviseClaim gives a sentence each to a replacement and to a move.
func (v *clusterView) adviseClaim(c phrase.Claim) string {
	m, stop, remedy := v.member(raft.ServerID(c.ID)), "stop", "call AddNonvoter with that address."
	if v.latestStatus.Group != "" { // the process runs other groups too
		stop = "shut this group's node down on"
	}
	if dial.BypassesName(c.Configured, c.Other) {
		remedy = "let its host name lead there."
	} else if !v.hasLeader() {
		remedy = "see " + phrase.MovesGuide + ": a change of its address needs a leader."
	} else if m.Voter || m.Staging {
		remedy = fmt.Sprintf(markCommands("run: `raftctl remove %[1]s %[3]s` && `raftctl add %[2]s %[3]s`"),
			words.Operands(c.ID), words.Operands(c.ID, c.Other), v.operand(hostcall.AddressOfLeader(*v.latestStatus)))
	}
	finding := fmt.Sprintf("Two servers have the same ID, %s: the member at %s, and another at %s. ", c.ID, c.Configured, c.Other)
	if v.hasNotAsked(c) {
		finding = fmt.Sprintf("%s is listed at %s, and the server at %s has not asked to be moved through a join list. If it is a copy, %s that machine. ",
			c.ID, c.Configured, c.Other, stop)
		if v.latestStatus.Group == "" { // a join list at each start would take a removed host back
			remedy = "start it with a join list that names a running member, or " + remedy
		}
	}
	return c.Caution() + finding + fmt.Sprintf("If %[1]s was replaced, %[4]s the old machine at %[3]s, and keep its files. Only if %[1]s has moved from %[2]s to %[3]s, %[5]s",
		c.ID, c.Configured, c.Other, stop, remedy)
}

// adviseUndecidedClaim names no machine to stop, because either one may be the member.
func adviseUndecidedClaim(c phrase.Claim) string {
	return fmt.Sprintf("The servers do not agree whether %[1]s is at %[2]s or at %[3]s. If %[1]s was replaced, stop it on the older of the two machines, and keep its files. "+
		"Only if %[1]s has moved, and this lasts, see %[4]s.", c.ID, c.Configured, c.Other, phrase.MovesGuide)
}

// adviseClaims returns the advice on each claim, from the first group that has it.
func (r *hostsReport) adviseClaims() (advice []string) {
	var first []claimAdvice
	groups := map[phrase.Claim][]string{}
	for _, g := range r.Groups {
		for _, c := range g.report.claims {
			if groups[c.Claim] == nil {
				first = append(first, c)
			}
			groups[c.Claim] = append(groups[c.Claim], g.Name)
		}
	}
	for _, c := range first {
		names, others := groups[c.Claim], ""
		if len(names) > 1 {
			others = fmt.Sprintf(", and likewise in %s", words.ListFirstFew(names[1:]))
		}
		text := markedCommand.ReplaceAllStringFunc(c.text, func(command string) string { return command + words.FlagText("group", names[0]) })
		advice = append(advice, fmt.Sprintf("In the group %s%s: %s", words.ShellQuote(names[0]), others, text))
	}
	return advice
}

// markedCommand is like suggestedCommand, for advice that is still being built.
var markedCommand = regexp.MustCompile(markCommands(suggestedCommand.String()))

// withoutOldMachines sorts the hosts' answers so that, of two machines with one ID, the member
// comes first. It leaves out a machine that some group refuses, and none takes for its member.
func (r *hostsReport) withoutOldMachines(answers []hostcall.Answer) []hostcall.Answer {
	taken, refused := map[raft.ServerAddress]int{}, map[raft.ServerAddress]int{}
	for _, g := range r.Groups {
		for _, a := range answers {
			switch s := g.report.Find(a.ID); {
			case s == nil:
			case s.callAt == a.Asked:
				taken[a.Asked]++
			case len(g.report.claims) > 0 && slices.ContainsFunc(g.report.Strangers, func(s Stranger) bool { return s.Address == a.Asked }):
				refused[a.Asked]++
			}
		}
	}
	answers = slices.DeleteFunc(slices.Clone(answers), func(a hostcall.Answer) bool { return refused[a.Asked] > 0 && taken[a.Asked] == 0 })
	slices.SortStableFunc(answers, func(a, b hostcall.Answer) int { return cmp.Compare(taken[b.Asked], taken[a.Asked]) })
	return answers
}
