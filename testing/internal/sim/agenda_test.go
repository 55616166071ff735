package sim

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestAgenda(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Agenda
		var did []string
		start := time.Now()
		do := func(what string) func() {
			return func() { did = append(did, fmt.Sprint(what, time.Since(start))) }
		}
		a.In(2*time.Second, do("c"))
		a.In(time.Second, do("a"))
		a.In(time.Second, do("b"))
		a.In(time.Minute, do("d"))
		a.Until(start.Add(3*time.Second), func() bool { return false })
		if got, want := strings.Join(did, " "), "a1s b1s c2s"; got != want || time.Since(start) != 3*time.Second {
			t.Errorf("ran %s within %v, want %s within 3s", got, time.Since(start), want)
		}
		a.Until(start.Add(time.Hour), func() bool { return len(did) == 4 })
		if time.Since(start) != time.Minute {
			t.Errorf("Until returned after %v, want it to return as soon as its condition held", time.Since(start))
		}
	})
}
