package disks

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

// A history records the calls made to a store, and tracks which contents the store may have as
// a result. A failed call may have taken effect nevertheless.
type history struct {
	rng   *rand.Rand
	terms []uint64 // the term of the entry last stored at each index, from index 1
	term  uint64   // the term of the newest entry; every entry gets a new term
	first uint64   // the first index; deleted entries before it may reappear
	low   uint64   // the lowest acceptable last index
	high  uint64   // the highest acceptable last index
	votes []uint64 // the acceptable values of the stored vote
	done  int      // calls that were acknowledged
}

func newHistory(rng *rand.Rand) *history {
	return &history{rng: rng, terms: []uint64{0}, first: 1, votes: []uint64{0}}
}

// act makes a random call to the store: a vote, a deletion or an append.
func (h *history) act(p *process) error {
	k := h.rng.IntN(10)
	switch {
	case h.low != h.high || k < 2: // a node may still vote after a write to its log has failed
		return h.vote(p)
	case k == 2 && h.high > h.first:
		return h.deleteFront(p)
	case k == 3 && h.high > h.first:
		return h.deleteEnd(p)
	}
	return h.append(p)
}

func (h *history) vote(p *process) error {
	vote := h.term*1000 + h.rng.Uint64N(1000)
	h.votes = append(h.votes, vote)
	err := p.call("Vote", vote, nil)
	if err == nil {
		h.votes = []uint64{vote}
		h.done++
	}
	return err
}

func (h *history) append(p *process) error {
	r := Range{First: h.high + 1}
	for range 1 + h.rng.IntN(5) {
		h.term++
		r.Terms = append(r.Terms, h.term)
	}
	h.terms = append(h.terms[:r.First], r.Terms...)
	h.high = uint64(len(h.terms) - 1)
	err := p.call("Append", r, nil)
	if err == nil {
		h.low = h.high
		h.done++
	}
	return err
}

func (h *history) deleteFront(p *process) error {
	r := Range{First: h.first, Last: h.first + h.rng.Uint64N(h.high-h.first)}
	h.first = r.Last + 1
	err := p.call("Delete", r, nil)
	if err == nil {
		h.done++
	}
	return err
}

func (h *history) deleteEnd(p *process) error {
	r := Range{First: h.first + 1 + h.rng.Uint64N(h.high-h.first), Last: h.high}
	h.low = r.First - 1
	err := p.call("Delete", r, nil)
	if err == nil {
		h.high = h.low
		h.done++
	}
	return err
}

// check verifies that the recorded calls could have produced the store's content. The history then
// adopts that content as the starting point for later calls.
func (h *history) check(held Held) error {
	switch {
	case held.Last < h.low || held.Last > h.high:
		return fmt.Errorf("the last entry is %d, want %d to %d", held.Last, h.low, h.high)
	case held.First > h.first || held.First == 0 && held.Last > 0:
		return fmt.Errorf("the first entry is %d, want %d", held.First, h.first)
	case held.Last > 0 && !slices.Equal(held.Terms, h.terms[held.First:held.Last+1]):
		return fmt.Errorf("the entries from %d on are of terms %d, want %d", held.First, held.Terms, h.terms[held.First:held.Last+1])
	case !slices.Contains(h.votes, held.Vote):
		return fmt.Errorf("the vote is %d, want one of %d", held.Vote, h.votes)
	}
	h.low, h.high, h.terms, h.votes = held.Last, held.Last, h.terms[:held.Last+1], []uint64{held.Vote}
	if held.Last > 0 {
		h.first = held.First
	}
	return nil
}
