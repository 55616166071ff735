package raft

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file runs the tables that test one owner each, without a node.

// rule is a row of such a table. Its steps are separated by semicolons. Each is one of the table's
// phrases, and may end in the expected result: "take; wait 11m; hangs = true".
//
// Times count from the present step, and the zero time is "never". A future is "pending", or else
// its error. An error is "ok", or any part of its text.
type rule struct{ name, steps string }

// phrases maps each step to a function. An underscore stands for an argument.
type phrases map[string]any

func (p phrases) and(more phrases) phrases {
	maps.Copy(p, more)
	return p
}

// checkRules runs each rule on a new owner. The Config is the default: HeartbeatTimeout and
// ElectionTimeout are 1s, LeaderLeaseTimeout is 500ms, and SnapshotInterval is 2m. A random time
// from d to 2d is always 1.5d.
func checkRules(t *testing.T, newOwner func(*stepInputs) phrases, rules []rule) {
	for _, r := range rules {
		t.Run(r.name, func(t *testing.T) {
			if !strings.Contains(r.steps, " = ") {
				t.Fatal("the rule expects nothing")
			}
			in := &stepInputs{now: time.Unix(1e9, 0), stepConfig: DefaultConfig(), rng: rand.New(midway{})}
			known := phrases{"wait _": func(d time.Duration) { in.now = in.now.Add(d) }}.and(newOwner(in))
			steps := strings.Split(r.steps, ";")
			for i, step := range steps {
				step, want, isChecked := strings.Cut(strings.TrimSpace(step), " = ")
				got, isError := resultText(in.now, known.call(t, in.now, step))
				if isChecked && got != want && !(isError && want != "ok" && strings.Contains(got, want)) {
					t.Fatalf("%s\nbut got %s", strings.Join(steps[:i+1], ";"), got)
				}
			}
		})
	}
}

// midway is a source of random numbers that always yields the middle of a range.
type midway struct{}

func (midway) Uint64() uint64 { return 1<<63 + 1 }

// call calls the function of the one phrase that matches a step.
func (p phrases) call(t *testing.T, now time.Time, step string) []reflect.Value {
	words := strings.Fields(step)
	found := slices.DeleteFunc(slices.Collect(maps.Keys(p)), func(phrase string) bool {
		return !slices.EqualFunc(strings.Fields(phrase), words, func(a, b string) bool { return a == "_" || a == b })
	})
	if len(found) != 1 {
		t.Fatalf("%q must match one phrase, but matches %q", step, found)
	}
	f := reflect.ValueOf(p[found[0]])
	var args []reflect.Value
	for i, word := range strings.Fields(found[0]) {
		if word == "_" {
			arg := reflect.New(f.Type().In(len(args)))
			must(t, parseArgument(t, now, words[i], arg.Interface()))
			args = append(args, arg.Elem())
		}
	}
	return f.Call(args)
}

func parseArgument(t *testing.T, now time.Time, word string, into any) (err error) {
	switch arg := into.(type) {
	case *time.Duration:
		*arg, err = time.ParseDuration(word)
	case *time.Time:
		var d time.Duration
		d, err = time.ParseDuration(word)
		*arg = now.Add(d)
	case *entryID:
		*arg = parseID(t, word)
	case *Configuration:
		*arg = configOf(strings.ReplaceAll(word, ",", " "))
	default:
		_, err = fmt.Sscan(word, arg)
	}
	return err
}

// resultText formats the results of a step. An empty result is "none".
func resultText(now time.Time, results []reflect.Value) (text string, isError bool) {
	var words []string
	for _, result := range results {
		value := result.Interface()
		switch v := value.(type) {
		case *future:
			if value = "pending"; v.set.Load() {
				value = v.err
			}
		case time.Time:
			if value = v.Sub(now); v.IsZero() {
				value = "never"
			}
		case *peer:
			if value = ""; v != nil {
				value = v.server.ID
			}
		}
		switch v := value.(type) {
		case nil:
			value = "ok"
		case error:
			isError = true
		case time.Duration:
			value = strings.Replace(v.String(), "m0s", "m", 1)
		}
		words = append(words, cmp.Or(fmt.Sprint(value), "none"))
	}
	return strings.Join(words, " "), isError
}
