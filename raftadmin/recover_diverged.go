package raftadmin

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// This file keeps raftctl recover from spreading a diverged state unnoticed. The recovered server's state becomes that of
// all others, and its mark ends.

// checkMark reads the value of the stable key Diverged.
func (l *inspection) checkMark(value string) {
	var mark *raft.Comparison
	if err := json.Unmarshal([]byte(value), &mark); err != nil && value != "" {
		l.problem("Diverged: %w", err)
	} else if mark != nil {
		l.divergedAt = mark.Index
		l.notes = append(l.notes, fmt.Sprintf("its state has differed from the majority's at entry %d", mark.Index))
	}
}

// trust ranks a directory among those with equal logs.
func (l *inspection) trust() int {
	if l.divergedAt > 0 {
		return 0
	}
	return 1
}

// checkState returns a warning if the chosen directory is that of a diverged server. If another directory is not, the
// operator has to choose between the later writes and the agreed state, so the result is an error.
func (r *recovery) checkState(all []recovery) (warning string, err error) {
	if r.divergedAt == 0 {
		return "", nil
	}
	finding := fmt.Sprintf("%s has differed from the majority's at entry %d", r.path, r.divergedAt)
	if !slices.ContainsFunc(all, func(other recovery) bool { return other.divergedAt == 0 }) {
		return fmt.Sprintf("The state in %s, and a recovery gives it to all servers. Consider restoring a backup afterwards.", finding), nil
	}
	return "", fmt.Errorf("the state in %s, so choose: leave that directory out, and lose its later writes, "+
		"or keep them and its state with: raftctl recover%s %s", finding, flagText("group", r.group), operands(r.path))
}
