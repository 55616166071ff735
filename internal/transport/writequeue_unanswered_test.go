package transport

import (
	"testing"
	"testing/synctest"
)

// Wait blocks while the number or the total size of unanswered requests is at its limit. It returns
// when a request is answered or the connection ends.
func TestUnansweredWaits(t *testing.T) {
	for name, full := range map[string]func(*Unanswered){
		"requests": func(u *Unanswered) {
			for range MaxUnanswered {
				u.Add(1)
			}
		},
		"bytes": func(u *Unanswered) { u.Add(1); u.Add(MaxUnansweredBytes - 1) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u, dead := NewUnanswered(), make(chan struct{})
				if !u.Wait(dead) {
					t.Fatal("Wait returned false although no request is unanswered")
				}
				full(u)
				var room []bool
				read := func() { room = append(room, u.Wait(dead)) }
				go read()
				if synctest.Wait(); len(room) != 0 {
					t.Fatal("Wait returned although the limit is reached")
				}
				u.Remove(1)
				if synctest.Wait(); len(room) != 1 || !room[0] {
					t.Errorf("after an answer Wait returned %v, want [true]", room)
				}
				u.Add(1)
				go read()
				close(dead)
				if synctest.Wait(); len(room) != 2 || room[1] {
					t.Errorf("after the connection ended Wait returned %v, want [true false]", room)
				}
			})
		})
	}
}
