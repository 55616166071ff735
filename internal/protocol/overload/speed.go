package overload

import "time"

const (
	// The average covers about so many commands, or so much work if that is less.
	averagedCommands = 512
	averagedWork     = 2 * time.Second

	// A chunk that takes longChunk may be a mere pause, unless another did so within pauseInterval.
	longChunk     = 100 * time.Millisecond
	pauseInterval = 10 * time.Second
)

// sample is the time that an FSM has needed for some commands, in some chunks.
type sample struct {
	chunks, commands float64
	took             time.Duration
}

func scale(d time.Duration, factor float64) time.Duration { return time.Duration(float64(d) * factor) }

// speed estimates how long an FSM needs for a command, from the chunks of entries that it applies.
type speed struct {
	batch int // the most commands that the FSM takes in one call

	average sample

	// pause is the last chunk, if that may have been a pause. It counts until the next one tells.
	pause  sample
	longAt time.Time // when the last long chunk ended

	// overhead is what a batch costs however few commands it has, as when the FSM syncs a disk. It
	// shows once the average chunk is larger than the quickest. Any later chunk that is as small
	// replaces that one, since the disk may have turned slow.
	overhead time.Duration
	quickest sample

	// isKnown is false while the chunks have been too small to show what a full batch takes.
	isKnown bool

	running int // the commands of the chunk that is being applied
	began   time.Time
	ended   time.Time
	starved time.Duration // how long the FSM was idle before that chunk, if calls were held back
}

func (s *speed) isMeasured() bool { return s.quickest.chunks > 0 }

// begin starts to time a chunk. isHolding is whether the gate holds calls back.
func (s *speed) begin(now time.Time, commands int, isHolding bool) {
	s.running, s.began, s.starved = commands, now, 0
	if isHolding {
		s.starved = now.Sub(s.ended)
	}
}

func (s *speed) end(now time.Time) {
	if s.running == 0 {
		return
	}
	chunk, pause := sample{1, float64(s.running), now.Sub(s.began)}, s.pause
	s.running, s.pause, s.ended = 0, sample{}, now
	if pause.chunks > 0 && chunk.took >= longChunk {
		// The FSM has turned slow, so its earlier chunks say nothing about the overhead either.
		s.average, s.quickest, s.overhead, s.isKnown = pause, pause, 0, false
	}
	if !s.isMeasured() || chunk.took < s.quickest.took || chunk.commands <= s.quickest.commands {
		s.quickest = chunk
	}
	s.isKnown = s.isKnown || 2*chunk.commands >= float64(min(s.batch, probingCalls))
	if chunk.took >= longChunk {
		isIsolated := now.Sub(s.longAt) > pauseInterval+chunk.took
		s.longAt = now
		if isIsolated && pause.chunks == 0 {
			s.pause = chunk
			return
		}
	}
	a, kept := s.average, max(0, 1-max(chunk.commands/averagedCommands, float64(chunk.took)/float64(averagedWork)))
	if s.starved > chunk.took {
		kept /= 2 // the estimate is too high, and lets too few commands pass to correct it soon
	}
	s.average = sample{kept*a.chunks + 1, kept*a.commands + chunk.commands, scale(a.took, kept) + chunk.took}
	s.measureOverhead()
}

// measureOverhead extends the line through the average and the quickest chunk to a chunk of nothing.
func (s *speed) measureOverhead() {
	commands, took := s.average.commands/s.average.chunks, scale(s.average.took, 1/s.average.chunks)
	if more := commands - s.quickest.commands; s.batch > 1 && more >= 0.5 {
		s.overhead, s.isKnown = max(0, took-scale(took-s.quickest.took, commands/more)), true
	}
}

// perCommand returns the time for a command in a full batch, or 0 if none is measured. A chunk that
// lasts counts before it ends.
func (s *speed) perCommand(now time.Time) time.Duration {
	cost := s.costIn(s.average)
	if s.pause.chunks > 0 {
		cost = s.costIn(s.pause)
	}
	if took := now.Sub(s.began); s.running > 0 && took >= longChunk {
		cost = max(cost, s.costIn(sample{1, float64(s.running), took}))
	}
	return cost
}

func (s *speed) costIn(of sample) time.Duration {
	if of.chunks == 0 {
		return 0
	}
	overhead := min(s.overhead, scale(of.took, 1/of.chunks))
	return scale(of.took-scale(overhead, of.chunks), 1/of.commands) + overhead/time.Duration(s.batch)
}
