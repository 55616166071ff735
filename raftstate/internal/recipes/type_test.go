package recipes

import (
	"cmp"
	"math"

	"github.com/hashicorp/raft/raftstate"
)

type WideBoard struct {
	Players raftstate.Map[string, WidePlayer]
}

// At most one field of a WidePlayer is set.
type WidePlayer struct {
	Score32 uint32 `raftstate:"Score"`
	Score64 uint64
}

func (p WidePlayer) Score() uint64 { return cmp.Or(p.Score64, uint64(p.Score32)) }

type WideAdd Add

func (c WideAdd) Apply(s *WideBoard, tx *raftstate.Tx) (uint64, error) {
	p, _ := s.Players.Get(c.Name)
	if tx.Version >= 1 {
		p.Score32, p.Score64 = 0, p.Score()+uint64(c.Points)
	} else {
		p.Score32 += c.Points
	}
	s.Players.Set(c.Name, p)
	return tx.Index, nil
}

type WideActivate struct{}

func (WideActivate) Apply(*WideBoard, *raftstate.Tx) (struct{}, error) { return struct{}{}, nil }

func (s WideBoard) score(name string) uint64 {
	p, _ := s.Players.Get(name)
	return p.Score()
}

func changeType(c *cluster) {
	c.found(released)
	overflow(c)
	c.must(c.add(Add{"idle", 7}))
	c.must(c.add(Add{"ann", math.MaxUint32}))
	c.rollOut(build(handleAdd[WideBoard, WideAdd], raftstate.Commands{"add": WideAdd{}}, raftstate.Commands{"activate-1": WideActivate{}}))
	c.must(call(c, WideActivate{}))
	c.must(c.add(Add{"ann", math.MaxUint32}))
}

// overflow puts commands in the log whose effect depends on the type of the score.
func overflow(c *cluster) {
	for range 2 {
		c.must(call(c, Add{"bob", math.MaxUint32}))
	}
}

// naiveWideBoard changes the type in place.
type naiveWideBoard struct {
	Players raftstate.Map[string, struct{ Score uint64 }]
}

type naiveWideAdd Add

func (c naiveWideAdd) Apply(s *naiveWideBoard, tx *raftstate.Tx) (uint64, error) {
	p, _ := s.Players.Get(c.Name)
	p.Score += uint64(c.Points)
	s.Players.Set(c.Name, p)
	return tx.Index, nil
}

func (s naiveWideBoard) score(name string) uint64 {
	p, _ := s.Players.Get(name)
	return p.Score
}

func changeTypeInPlace(c *cluster) {
	c.found(released)
	overflow(c)
	c.rollOut(build(handleAdd[naiveWideBoard, naiveWideAdd], raftstate.Commands{"add": naiveWideAdd{}}))
}
