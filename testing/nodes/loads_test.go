package nodes

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests replication with the transports, sizes of commands and lines that services bring.

// bulkUpload keeps 12 MiB of commands waiting.
var bulkUpload = writeLoad{clients: 192, each: 2, size: 64 << 10}

// Without a pipeline, a write waits for the call in flight and then for its own.
func TestLoadWithoutAPipelineTakesTwoRoundTrips(t *testing.T) {
	const ms = time.Millisecond
	for _, pipe := range []pipeKind{noPipe, failingPipe} {
		for _, trip := range []time.Duration{2 * ms, 40 * ms} {
			t.Run(fmt.Sprintf("%s/%v", pipe, trip), func(t *testing.T) {
				site{pipe: pipe, trip: trip, flush: ms / 5}.run(t, func(t *testing.T, r *siteRun) {
					got := r.write(writeLoad{clients: 8, each: 25, size: 256, think: 2 * ms / 5})
					if most := trip * 5 / 2; got.median > most {
						t.Errorf("the median write takes %v, want at most %v", got.median, most)
					}
				})
			})
		}
	}
}

// Writes don't wait for single calls that get lost and hang for a minute.
func TestLoadPassesCallsThatHang(t *testing.T) {
	site{pipe: noPipe, trip: 10 * time.Millisecond}.run(t, func(t *testing.T, r *siteRun) {
		time.AfterFunc(100*time.Millisecond, func() { r.toLose.Store(2) })
		got := r.write(writeLoad{clients: 8, each: 50, size: 256})
		if got.pause > 2*time.Second {
			t.Errorf("writes pause for %v, want at most 2s", got.pause)
		}
	})
}

// Commands of 512 KiB share the syncs of followers, and keep a thin line busy.
func TestLoadOfLargeCommands(t *testing.T) {
	need.Slow(t)
	const ms = time.Millisecond
	for _, tt := range []struct {
		name          string
		site          site
		clients, each int
		least         float64 // writes a second
	}{
		{"slow syncs", site{pipe: ownPipe, trip: ms, flush: 10 * ms, line: 1250e6}, 32, 2, 200},
		{"thin line", site{pipe: ownPipe, trip: 10 * ms, line: 1e6}, 16, 2, 1.7},
		{"thin line, no pipeline", site{pipe: noPipe, trip: 10 * ms, line: 1e6}, 16, 1, 1.7},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.site.run(t, func(t *testing.T, r *siteRun) {
				got := r.write(writeLoad{clients: tt.clients, each: tt.each, size: 512 << 10})
				if got.rate < tt.least {
					t.Errorf("%.1f writes a second, want at least %v", got.rate, tt.least)
				}
			})
		})
	}
}

// A request holds one command of 1 MiB, so MaxRPCsInFlight bounds the writes in a round trip.
func TestLoadRespectsMaxRPCsInFlight(t *testing.T) {
	need.Slow(t)
	for _, limit := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			s := site{pipe: ownPipe, trip: 20 * time.Millisecond, line: 1250e6, inFlight: limit}
			s.run(t, func(t *testing.T, r *siteRun) {
				got := r.write(writeLoad{clients: 8 * limit, each: 1, size: 1 << 20})
				if writes := got.rate * s.trip.Seconds(); writes > float64(limit) {
					t.Errorf("%.1f writes in a round trip, want at most %d", writes, limit)
				}
			})
		})
	}
}

// A new server catches up quickly in another region, and behind gRPC's limit on messages.
func TestLoadReachesANewcomer(t *testing.T) {
	need.Slow(t)
	const ms = time.Millisecond
	far := site{pipe: ownPipe, trip: 40 * ms}
	limited := site{pipe: noPipe, trip: 10 * ms, maxMessage: 4 << 20}
	for _, tt := range []struct {
		name string
		site site
		load writeLoad
		most time.Duration
	}{
		{"distant", far, writeLoad{clients: 4, each: 24, size: 512 << 10}, 1200 * ms},
		{"small commands", limited, writeLoad{clients: 512, each: 32, size: 1 << 10}, time.Second},
		{"huge commands", limited, writeLoad{clients: 12, each: 1, size: 1400 << 10}, time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.site.run(t, func(t *testing.T, r *siteRun) {
				r.write(tt.load)
				if took := r.addNewcomer(); took > tt.most {
					t.Errorf("the newcomer catches up in %v, want at most %v", took, tt.most)
				}
			})
		})
	}
}

// A proxy that takes bodies of 2 MiB never has to refuse a request.
func TestLoadFitsTheLimitOfAProxy(t *testing.T) {
	need.Slow(t)
	s := site{pipe: noPipe, trip: 10 * time.Millisecond, maxMessage: 2 << 20}
	s.run(t, func(t *testing.T, r *siteRun) {
		r.write(bulkUpload)
		if n := r.refused.Load(); n > 0 {
			t.Errorf("%d requests were refused", n)
		}
	})
}

// Requests shrink until they pass a limit on messages that is below their full size.
func TestLoadPassesALowLimitOnMessages(t *testing.T) {
	need.Slow(t)
	for _, pipe := range []pipeKind{noPipe, foreignPipe} {
		t.Run(string(pipe), func(t *testing.T) {
			s := site{pipe: pipe, trip: 10 * time.Millisecond, maxMessage: 768 << 10}
			s.run(t, func(t *testing.T, r *siteRun) {
				got := r.write(writeLoad{clients: 20, each: 15, size: 64 << 10})
				if got.pause > time.Second {
					t.Errorf("writes pause for %v, want at most 1s", got.pause)
				}
				// The newcomer's backlog fills a request, however the writes were batched.
				if took := r.addNewcomer(); took > 3*time.Second {
					t.Errorf("the newcomer catches up in %v, want at most 3s", took)
				}
				if r.refused.Load() == 0 {
					t.Error("no request has reached the limit")
				}
			})
		})
	}
}

// A fast line turns slow, during an upload or between two. No write fails, so the heartbeats get
// their turn, and no pause is long enough for a call to time out.
func TestLoadOutlastsALineThatTurnsSlow(t *testing.T) {
	need.Slow(t)
	const ms = time.Millisecond
	for _, tt := range []struct {
		name string
		site site
		line int           // bytes a second, once it is slow
		most time.Duration // the longest pause
	}{
		{"timeout", site{pipe: noPipe, trip: 2 * ms, timeout: 2 * time.Second}, 1e6, 1800 * ms},
		{"one connection", site{pipe: noPipe, trip: 2 * ms, isSerial: true}, 5e6, time.Second},
		{"tunnel", site{pipe: ownPipe, trip: 2 * ms, isTunnel: true}, 7e6, time.Second},
		{"trickle", site{pipe: ownPipe, trip: 2 * ms}, 3e5, 6 * time.Second},
	} {
		check := func(t *testing.T, got loadFigures) {
			if got.pause > tt.most {
				t.Errorf("writes pause for %v, want at most %v", got.pause, tt.most)
			}
		}
		t.Run(tt.name+"/between", func(t *testing.T) {
			tt.site.run(t, func(t *testing.T, r *siteRun) {
				half := bulkUpload
				half.each = 1
				r.write(half)
				r.setLine(tt.line)
				time.Sleep(30 * time.Second)
				check(t, r.write(half))
			})
		})
		if tt.site.isTunnel {
			// During an upload, heartbeats may wait too long behind the requests in flight.
			continue
		}
		t.Run(tt.name+"/during", func(t *testing.T) {
			tt.site.run(t, func(t *testing.T, r *siteRun) {
				time.AfterFunc(86*ms, func() { r.setLine(tt.line) })
				check(t, r.write(bulkUpload))
			})
		})
	}
}
