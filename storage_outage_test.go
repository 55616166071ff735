package raft

import (
	"fmt"
	"testing"
	"time"
)

func TestStoreOutageRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var s storeOutage
		var times writeTimes
		pending := new(batch)
		fail := func(b *batch) {
			pause, _ := times.refuse(in.now)
			b.err = &StoreError{"store", 1, errInjected}
			s.record(b, pending, in.now, pause)
		}
		return phrases{
			"fail":                  func() { fail(new(batch)) },
			"fail to store _":       func(first uint64) { fail(&batch{entries: []*Log{{Index: first}, {Index: first + 1}}}) },
			"fail to reset to _":    func(id entryID) { fail(&batch{reset: &id}) },
			"a reset to _ is ready": func(id entryID) { pending.reset = &id },
			"hurry":                 func() { s.hurry(in.now) },
			"probe":                 func() bool { return s.takeProbe(in.now) },
			"lasts":                 s.lasts,
			"pause, is new":         func() (time.Duration, bool) { return times.refuse(in.now) },
			"reset":                 func() string { return fmt.Sprint(s.reset) },
			"entry to probe": func() string {
				if s.probe == nil {
					return ""
				}
				return fmt.Sprint(s.probe.Index)
			},
		}
	}, []rule{
		{"one probe is due after the pause", "fail; wait 99ms; probe = false; wait 1ms; probe = true; probe = false"},
		{"freed space makes a scheduled probe due", "fail; hurry; probe = true"},
		{"freed space starts no probe beside a running one", "fail; wait 1s; probe; hurry; probe = false"},
		{"an outage lasts from the fourth failure on", "fail; fail; fail; lasts = false; fail; lasts = true"},
		{"the pause doubles until the store has worked for ten seconds",
			"pause, is new = 100ms true; wait 10s; pause, is new = 200ms false; wait 11s; pause, is new = 100ms true"},
		{"the probe writes the first entry that was not stored", "fail to store 7; entry to probe = 7; fail; entry to probe = 7"},
		{"a failed reset remains to be done", "fail to reset to 9@2; fail; reset = 9@2"},
		{"a later reset replaces the failed write",
			"fail to store 7; a reset to 20@3 is ready; fail to reset to 9@2; reset = 20@3; entry to probe = none"},
	})
}
