package compare

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// Answer is one server's salted digest, or the reason why it has none. It travels as JSON.
type Answer struct {
	Scheme  string `json:"scheme,omitempty"`
	Sum     []byte `json:"sum,omitempty"`
	Missing string `json:"missing,omitempty"`
	Wait    Wait   `json:"wait,omitempty"`
}

// Wait is the reason why a server has no digest yet, although it may have one later.
type Wait string

const (
	ForEntry  Wait = "entry"  // the state machine has not reached the comparison's entry
	ForDigest Wait = "digest" // the digest is being computed
)

// maxAsksForEntry limits how often a server is asked for its digest while it has not reached the
// comparison's log entry. Such a server requests a new comparison once it has caught up.
const maxAsksForEntry = 10

// Collect asks all members for their digests concurrently, and asks a member again while its answer
// has a Wait reason. The function ask must block for a while before it returns such an answer. When
// ctx is done, Collect returns each member's last answer.
func Collect[ID comparable](ctx context.Context, members []ID, ask func(context.Context, ID) (Answer, error)) map[ID]Answer {
	answers := make([]Answer, len(members))
	var wg sync.WaitGroup
	for i, id := range members {
		wg.Go(func() { answers[i] = poll(ctx, func() (Answer, error) { return ask(ctx, id) }) })
	}
	wg.Wait()
	byID := map[ID]Answer{}
	for i, id := range members {
		byID[id] = answers[i]
	}
	return byID
}

func poll(ctx context.Context, ask func() (Answer, error)) (last Answer) {
	for behind := 0; behind < maxAsksForEntry; {
		a, err := ask()
		switch {
		case err != nil && ctx.Err() != nil && last.Wait != "":
			return last
		case err != nil:
			return Answer{Missing: err.Error()}
		case a.Wait == "" || ctx.Err() != nil:
			return a
		case a.Wait != ForDigest:
			behind++
		}
		last = a
	}
	return last
}

// Early returns a context that ends a little before ctx, so that there is time to report on the
// members that have answered.
func Early(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(ctx, deadline.Add(-min(time.Until(deadline)/5, 5*time.Second)))
	}
	return context.WithCancel(ctx)
}

// Verdict is the result of a comparison.
type Verdict[ID cmp.Ordered] struct {
	// Equal is the sets of members with equal digests, each sorted; the set with most voters is
	// first.
	Equal [][]ID

	Missing  map[ID]string
	Diverged []ID // the members outside Equal[0], if Equal[0] holds a majority of all voters

	HasMajority bool
}

// The reasons in Verdict.Missing begin with these texts. Other servers match them, so they must not
// change.
const (
	NotComparable = "the server's FSM does not implement ComparableFSM"
	OldLibrary    = "the server has restarted, or runs a library that cannot compare states"
	otherScheme   = "the server's digest has the scheme"

	noFunction   = "Digest has returned no function"
	digestFailed = "computing the digest has failed"
	digestRuns   = "the digest is still being computed"
)

// An absence is the kind of a reason in Verdict.Missing.
type absence int

const (
	otherAbsence absence = iota
	cannotCompare
	hasOtherScheme
	lacksDigest
)

func absenceOf(reason string) absence {
	switch {
	case strings.HasPrefix(reason, NotComparable), strings.HasPrefix(reason, OldLibrary):
		return cannotCompare
	case strings.HasPrefix(reason, otherScheme):
		return hasOtherScheme
	case strings.HasPrefix(reason, noFunction), strings.HasPrefix(reason, digestFailed), strings.HasPrefix(reason, digestRuns):
		return lacksDigest
	}
	return otherAbsence
}

// IsAboutDigest reports whether a member is missing because its digest has failed or taken too
// long.
func IsAboutDigest(missing string) bool { return absenceOf(missing) == lacksDigest }

// IsConclusive reports whether the missing members could not have changed the verdict: a majority
// agrees, or all that can be compared do. While the scheme changes, no majority can be awaited.
func (v Verdict[ID]) IsConclusive() bool {
	if len(v.Equal) == 1 && slices.ContainsFunc(slices.Collect(maps.Values(v.Missing)), IsOtherScheme) {
		return true
	}
	for _, missing := range v.Missing {
		if a := absenceOf(missing); a != cannotCompare && a != hasOtherScheme {
			return v.HasMajority
		}
	}
	return v.HasMajority || len(v.Equal) == 1 || len(v.Missing) == 0
}

// IsOtherScheme reports whether a reason in Verdict.Missing is that the member has another scheme.
func IsOtherScheme(missing string) bool { return absenceOf(missing) == hasOtherScheme }

// Judge groups the members by their digests, and determines which members have diverged. Only
// digests of the same scheme can be compared, so Judge uses the scheme that most voters have.
func Judge[ID cmp.Ordered](answers map[ID]Answer, voters []ID) (v Verdict[ID]) {
	votes := func(set []ID) (n int) {
		for _, id := range set {
			if slices.Contains(voters, id) {
				n++
			}
		}
		return n
	}
	// split groups members by the key of their answers. It sorts the groups by their number of
	// voters and then by size, largest first.
	split := func(members []ID, key func(Answer) string) [][]ID {
		sets := map[string][]ID{}
		for _, id := range members {
			sets[key(answers[id])] = append(sets[key(answers[id])], id)
		}
		return slices.SortedFunc(maps.Values(sets), func(a, b []ID) int {
			return cmp.Or(votes(b)-votes(a), len(b)-len(a), cmp.Compare(a[0], b[0]))
		})
	}
	v.Missing = map[ID]string{}
	var summed []ID
	for _, id := range slices.Sorted(maps.Keys(answers)) {
		if a := answers[id]; a.Missing != "" || len(a.Sum) == 0 {
			v.Missing[id] = cmp.Or(a.Missing, "the server has sent no digest")
		} else {
			summed = append(summed, id)
		}
	}
	schemes := split(summed, func(a Answer) string { return a.Scheme })
	if len(schemes) == 0 {
		return v
	}
	for _, id := range slices.Concat(schemes[1:]...) {
		v.Missing[id] = fmt.Sprintf(otherScheme+" %q, but the compared digests have %q", answers[id].Scheme, answers[schemes[0][0]].Scheme)
	}
	v.Equal = split(schemes[0], func(a Answer) string { return string(a.Sum) })
	if v.HasMajority = votes(v.Equal[0]) > len(voters)/2; v.HasMajority {
		v.Diverged = slices.Sorted(slices.Values(slices.Concat(v.Equal[1:]...)))
	}
	return v
}
