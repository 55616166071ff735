package words

import (
	"hash/fnv"
	"iter"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
)

// Generate returns histories with the given number of steps, in a drawn order. Each single step
// comes once for each size of cluster, and once more with the added API. Each pair comes once.
// Longer histories are drawn without end.
func Generate(length int, seed uint64) iter.Seq[History] {
	return func(yield func(History) bool) {
		random, steps := rand.New(rand.NewPCG(seed, 0)), allSteps()
		switch length {
		case 1:
			for _, n := range random.Perm(len(steps) * len(settings)) {
				if h, ok := settings[n/len(steps)].dress(seed, steps[n%len(steps)]); ok && !yield(h) {
					return
				}
			}
		case 2:
			for _, n := range random.Perm(len(steps) * len(steps)) {
				if h, ok := inAnySetting(random, steps[n/len(steps)], steps[n%len(steps)]); ok && !yield(h) {
					return
				}
			}
		default:
			for {
				drawn := make([]Step, length)
				for i := range drawn {
					drawn[i] = drawStep(random, steps, drawn[:i])
				}
				if h, ok := inAnySetting(random, drawn...); ok && !yield(h) {
					return
				}
			}
		}
	}
}

func allSteps() (steps []Step) {
	for _, w := range Vocabulary {
		for _, role := range w.Roles {
			steps = append(steps, Step{Word: w.Name, Role: Role(role)})
		}
	}
	return steps
}

// drawStep draws the next step of a long history. Half of the steps after the first concern the same
// servers again, or repeat a word, since independent steps seldom meet.
func drawStep(random *rand.Rand, all, earlier []Step) Step {
	if len(earlier) == 0 || random.IntN(2) == 0 {
		return pick(random, all)
	}
	isUnrelated := func(s Step) bool { return s.Role != Same }
	if word := pick(random, earlier).Word; random.IntN(3) == 0 {
		isUnrelated = func(s Step) bool { return s.Word != word }
	}
	return pick(random, slices.DeleteFunc(slices.Clone(all), isUnrelated))
}

// A setting is a size of cluster, or withAddedAPI.
type setting int

const withAddedAPI setting = 0

var settings = []setting{1, 2, 3, 5, withAddedAPI}

// inAnySetting prefers three voters, as services do. Four voters differ from three only if two
// fail, so single steps do without them.
func inAnySetting(random *rand.Rand, steps ...Step) (History, bool) {
	if h, ok := pick(random, append([]setting{3, 4}, settings...)).dress(random.Uint64(), steps...); ok {
		return h, true
	}
	return setting(3).dress(random.Uint64(), steps...)
}

// dress draws the traits and the numbers for steps. It reports false if the steps are pointless or
// impossible in this setting. The result does not change when the vocabulary gets more steps.
func (s setting) dress(seed uint64, steps ...Step) (History, bool) {
	h := History{Size: int(s), Steps: slices.Clone(steps)}
	name := fnv.New64()
	name.Write([]byte(h.String()))
	random := rand.New(rand.NewPCG(seed, name.Sum64()))
	for i, step := range h.Steps {
		h.Steps[i].Number = drawNumber(random, step)
		if needs := byName[step.Word].needs; needs != nil && !h.Has(needs...) {
			h = h.With(pick(random, needs))
		}
	}
	if s == withAddedAPI {
		h.Size = pick(random, []int{2, 3, 3, 3, 5})
		mode := pick(random, addedAPI)
		if h.With(mode).check() != nil {
			mode = "node"
		}
		h = h.With(mode)
	}
	if h.check() != nil || h.isPointless() {
		return h, false
	}
	return h.withDrawnTraits(random).withoutSpinning(), true
}

// withoutSpinning shortens the long faults of a full disk beside hashicorp/raft. That library
// can send such a follower thousands of snapshots without a pause. A run then takes a minute of CPU
// time, and it takes dozens of runs to show whose fault an outcome is.
func (h History) withoutSpinning() History {
	for i, s := range h.Steps {
		if s.Word == "full" && h.Has(Hashicorp) {
			h.Steps[i].Number = min(s.Number, 14)
		}
	}
	return h
}

// withDrawnTraits adds few traits, or so many that they meet. If several steps get few, they also
// get most of those that matter to one of the steps.
func (h History) withDrawnTraits(random *rand.Rand) History {
	const few, many, favouredShare = 0.5, 1.7, 0.8
	density := pick(random, []float64{few, many})
	if density == few && len(h.Steps) > 1 {
		for _, choices := range traitsFor(pick(random, h.Steps).Word) {
			if more := h.With(pick(random, strings.Split(choices, "|"))); random.Float64() < favouredShare && more.check() == nil {
				h = more
			}
		}
	}
	for _, w := range Vocabulary {
		if w.Kind == Trait && random.Float64() < w.share*density && h.With(w.Name).check() == nil {
			h = h.With(w.Name)
		}
	}
	return h
}

// themes says which traits matter to the words that match a pattern. A | separates alternatives.
var themes = []struct {
	words  *regexp.Regexp
	traits string
}{
	// A server is still catching up when the next step begins. A plain transport gets small requests.
	{regexp.MustCompile(`^(wipe|replace|swap|grow)`), "grown large longlog narrow hasty|plainnet"},
	// The service has its own ways with snapshots.
	{regexp.MustCompile(`snapshot|persist|sink|restore|recover|survive|outlive|busy|crash-(create|write|close|list|open)`), "old deferclose ondisk ondemand wrapsink|merging|live"},
	// The log still has the entries that the other library has written.
	{regexp.MustCompile(`grade$`), "longlog"},
	// The service has its own ways with a leader that can't commit.
	{regexp.MustCompile(`^(full|mtu|hungdisk|slowdisk)`), "barrier retries"},
}

func traitsFor(word string) []string {
	for _, theme := range themes {
		if theme.words.MatchString(word) {
			return strings.Fields(theme.traits)
		}
	}
	return nil
}

// isPointless reports whether a step needs more servers than the cluster has.
func (h History) isPointless() bool {
	for _, s := range h.Steps {
		if h.Size > 1 || strings.HasPrefix(s.Word, "grow") {
			return false
		}
		if byName[s.Word].needsPeers || s.Role != Leader && s.Role != Same {
			return true
		}
	}
	return false
}

// drawNumber gives a fault a duration between any two of the library's thresholds, which lie at
// about 2, 5 and 10 seconds, and 1, 2 and 10 minutes.
func drawNumber(random *rand.Rand, s Step) int {
	switch {
	case s.Kind() == Act:
		return 0
	case s.Kind() == Crash:
		return 1 + random.IntN(pick(random, []int{2, 8}))
	case s.Word == "rush":
		return pick(random, []int{1, 3, 12})
	case random.IntN(100) == 0:
		return 660
	default:
		return pick(random, []int{1, 3, 7, 14, 14, 30, 30, 30, 30, 80, 80, 150})
	}
}

func pick[T any](random *rand.Rand, from []T) T { return from[random.IntN(len(from))] }
