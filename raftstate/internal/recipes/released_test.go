package recipes

import (
	"context"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

type Board struct{ Players raftstate.Map[string, Player] }

type Player struct{ Score uint32 }

// Add gives points to a player, and returns a receipt.
type Add struct {
	Name   string
	Points uint32
}

func (c Add) Apply(s *Board, tx *raftstate.Tx) (uint64, error) {
	p, _ := s.Players.Get(c.Name)
	p.Score += c.Points
	s.Players.Set(c.Name, p)
	return tx.Index, nil
}

// Activate only raises the state to the version that lists it.
type Activate struct{}

func (Activate) Apply(*Board, *raftstate.Tx) (struct{}, error) { return struct{}{}, nil }

func (s Board) score(name string) uint64 {
	p, _ := s.Players.Get(name)
	return uint64(p.Score)
}

var released = build(handleAdd[Board, Add], raftstate.Commands{"add": Add{}})

// keepKeys outlasts every story.
const keepKeys = 24 * time.Hour

// An addCommand is Add in some binary. Its fields never change.
type addCommand[S any] interface {
	~struct {
		Name   string
		Points uint32
	}
	raftstate.Command[S, uint64]
}

// handleAdd answers a client's request with the command C.
func handleAdd[S any, C addCommand[S]](ctx context.Context, r *raftstate.Replica[S], key string, request Add) (uint64, error) {
	return raftstate.CallOnce[S, uint64](ctx, r, key, keepKeys, C(request))
}
