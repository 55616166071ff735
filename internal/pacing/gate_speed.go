package pacing

import "time"

const (
	// averagedCommands is about how many commands the speed rests on.
	averagedCommands = 256

	// A chunk that is this many times as quick as the average divides that average's weight by as
	// much, so that a pause or a slow phase is soon forgotten.
	surprise = 4
)

// speed estimates what a command costs the FSM, from the chunks of entries that it applies.
type speed struct {
	commands, took float64 // weighted by how recent they are; took is in seconds

	running float64 // the commands of the chunk that is being applied
	began   time.Time
}

func (s *speed) begin(now time.Time, commands int) { s.running, s.began = float64(commands), now }

func (s *speed) end(now time.Time) {
	took, kept := now.Sub(s.began).Seconds(), max(0, 1-s.running/averagedCommands)
	if surprise*took < s.running*s.average() {
		kept /= surprise
	}
	s.commands, s.took, s.running = kept*s.commands+s.running, kept*s.took+took, 0
}

// average returns the seconds for a command.
func (s *speed) average() float64 { return s.took / max(s.commands, 1) }

// cost is like average, but a chunk that lasts counts before it ends.
func (s *speed) cost(now time.Time) float64 {
	if s.running == 0 {
		return s.average()
	}
	return max(s.average(), (s.took+now.Sub(s.began).Seconds())/(s.commands+s.running))
}
