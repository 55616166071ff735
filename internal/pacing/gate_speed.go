package pacing

import "time"

const (
	// averagedCommands is about how many commands the speed rests on.
	averagedCommands = 128

	// A chunk that takes longChunk was a mere pause if the next is pauseFactor times as quick.
	longChunk   = 500 * time.Millisecond
	pauseFactor = 4
)

// work is the time in seconds that an FSM has needed for some commands, in some chunks.
type work struct{ chunks, commands, took float64 }

func (w work) plus(o work) work {
	return work{w.chunks + o.chunks, w.commands + o.commands, w.took + o.took}
}

// speed estimates what a command costs an FSM that is fully used, from the chunks of entries that it
// applies. It errs on the quick side, since a healthy load fits into the FSM's true capacity.
type speed struct {
	average work
	long    work // the last chunk, if it may have been a pause; it counts until the next one tells

	// quickest is the time of the quickest chunk, or 0. A batch may cost that much however few
	// commands it has, as when the FSM syncs a disk.
	quickest float64

	running int // the commands of the chunk that is being applied
	began   time.Time
}

func (s *speed) begin(now time.Time, commands int) { s.running, s.began = commands, now }

func (s *speed) end(now time.Time) {
	chunk, long := s.current(now), s.long
	s.running, s.long = 0, work{}
	if s.quickest == 0 || chunk.took < s.quickest {
		s.quickest = chunk.took
	}
	isAsSlow := pauseFactor*chunk.took > long.took || pauseFactor*chunk.took*long.commands > long.took*chunk.commands
	if long.chunks > 0 && isAsSlow {
		s.add(long)
	}
	if chunk.took >= longChunk.Seconds() {
		s.long = chunk
	} else {
		s.add(chunk)
	}
}

func (s *speed) current(now time.Time) work {
	return work{1, float64(s.running), now.Sub(s.began).Seconds()}
}

func (s *speed) add(chunk work) {
	a, kept := s.average, max(0, 1-chunk.commands/averagedCommands)
	s.average = work{kept * a.chunks, kept * a.commands, kept * a.took}.plus(chunk)
}

// cost returns the seconds for a command if the FSM takes so many in a batch. A chunk that lasts
// counts before it ends.
func (s *speed) cost(now time.Time, batch int) float64 {
	ended := s.average.plus(s.long)
	if s.running == 0 {
		return s.costIn(ended, batch)
	}
	return max(s.costIn(ended, batch), s.costIn(ended.plus(s.current(now)), batch))
}

func (s *speed) costIn(w work, batch int) float64 {
	if w.chunks == 0 {
		return 0
	}
	var fixed float64
	if batch > 1 {
		fixed = min(s.quickest, w.took/w.chunks)
	}
	return (w.took-fixed*w.chunks)/w.commands + fixed/float64(batch)
}
