package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/examples/locks/client"
)

const clientTTL = 12 * time.Second

// A link is a client's way to the servers. Its fault, if it has one, handles the requests.
type link struct {
	next  http.RoundTripper
	fault atomic.Pointer[fault]
}

type fault func(r *http.Request, next http.RoundTripper) (*http.Response, error)

func (l *link) set(f fault) { l.fault.Store(&f) }

func (l *link) RoundTrip(r *http.Request) (*http.Response, error) {
	if f := l.fault.Load(); f != nil && *f != nil {
		return (*f)(r, l.next)
	}
	return l.next.RoundTrip(r)
}

// dropAll is the fault of a link on which no request arrives.
func dropAll(r *http.Request, _ http.RoundTripper) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// newClient returns a client that begins with the server first.
func (s *service) newClient(owner string, first int) (*client.Client, *link) {
	l := &link{next: s.client.Transport}
	c := &client.Client{Owner: owner, TTL: clientTTL, HTTP: &http.Client{Transport: l}}
	for i := range names {
		c.Servers = append(c.Servers, "http://"+names[(first+i)%3])
	}
	return c, l
}

// A holder is one call of WithLock, whose work lasts until release.
type holder struct {
	holds   chan context.Context
	release func()
	result  chan error
}

func (s *service) lock(ctx context.Context, c *client.Client) *holder {
	working, release := context.WithCancel(s.Context())
	h := &holder{make(chan context.Context, 1), release, make(chan error, 1)}
	go func() {
		h.result <- c.WithLock(ctx, "service/web/leader", func(ctx context.Context, _ uint64) error {
			h.holds <- ctx
			<-working.Done()
			return context.Cause(ctx)
		})
	}()
	synctest.Sleep(100 * time.Millisecond)
	return h
}

// within returns the next value of a channel, which must come within a time.
func (s *service) within[T any](limit time.Duration, values <-chan T) (value T) {
	s.Helper()
	select {
	case value = <-values:
	case <-time.After(limit):
		s.Fatalf("nothing has happened for %v", limit)
	}
	return value
}

func TestClientKeepsItsLockWhileAServerFails(t *testing.T) {
	for name, fail := range map[string]func(s *service, i int){
		"killed":  func(s *service, i int) { s.cluster.Kill(i) },
		"cut off": func(s *service, i int) { s.cluster.Cut(i) },
		"paused":  func(s *service, i int) { s.cluster.Cut(i); s.isSilent[i].Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			inService(t, func(s *service) {
				leader := s.cluster.Leader()
				ann, _ := s.newClient("ann", leader)
				bob, _ := s.newClient("bob", leader)
				first, second := s.lock(s.Context(), ann), s.lock(s.Context(), bob)
				held := s.within(time.Second, first.holds)
				fail(s, leader)
				if time.Sleep(3 * clientTTL); held.Err() != nil || len(second.holds) > 0 {
					s.Fatalf("ann has lost the lock: %v", context.Cause(held))
				}
				first.release()
				s.within(clientTTL+time.Second, second.holds)
				must(s.T, s.within(time.Second, first.result))
			})
		})
	}
}

func TestHolderEndsBeforeItsLockPassesOn(t *testing.T) {
	var isGone atomic.Bool
	for name, f := range map[string]fault{
		"no request arrives": dropAll,
		"the last answer is late": func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			if isGone.Swap(true) {
				return dropAll(r, next)
			}
			defer time.Sleep(clientTTL / 7) // That is more than the client's margin.
			return next.RoundTrip(r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			isGone.Store(false)
			inService(t, func(s *service) {
				ann, link := s.newClient("ann", 0)
				bob, _ := s.newClient("bob", 1)
				first, second := s.lock(s.Context(), ann), s.lock(s.Context(), bob)
				held, cancel := context.WithCancel(s.within(time.Second, first.holds)) // It needs the timer.
				defer cancel()
				link.set(f)
				if s.within(2*clientTTL, second.holds); !errors.Is(context.Cause(held), client.ErrLost) {
					s.Errorf("bob has the lock, and the cause of ann's context is %v", context.Cause(held))
				}
			})
		})
	}
}

func TestContextEndsBeforeTheReleaseIsSent(t *testing.T) {
	inService(t, func(s *service) {
		ann, link := s.newClient("ann", 0)
		h := s.lock(s.Context(), ann)
		held := s.within(time.Second, h.holds)
		link.set(func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			if held.Err() == nil {
				s.Errorf("the context outlasts %s %s", r.Method, r.URL)
			}
			return dropAll(r, next)
		})
		h.release()
		must(s.T, s.within(clientTTL+time.Second, h.result))
		s.expect(s.start("GET /locks/service/web/leader"), `"Token":0`)
	})
}

func TestOutageEndsAHoldButCostsNoPlace(t *testing.T) {
	inService(t, func(s *service) {
		ann, _ := s.newClient("ann", 0)
		first, second, third := s.lock(s.Context(), ann), s.lock(s.Context(), ann), s.lock(s.Context(), ann)
		held := s.within(time.Second, first.holds)
		s.cluster.Kill(0)
		s.cluster.Kill(1)
		s.within(clientTTL, held.Done())
		first.release()
		if err := s.within(2*clientTTL, first.result); !errors.Is(err, client.ErrLost) {
			s.Errorf("got the error %v, want %v", err, client.ErrLost)
		}
		s.cluster.Restart(0)
		if held := s.within(3*clientTTL, second.holds); held.Err() != nil || len(third.holds) > 0 {
			s.Errorf("the next holder begins with the error %v, or is not alone", held.Err())
		}
	})
}

// All requests of a wait that was given up and of a hold arrive once more, during the next hold and
// after it.
func TestLateRequestsOfAClientChangeNoLock(t *testing.T) {
	inService(t, func(s *service) {
		var mu sync.Mutex
		var sent []string
		ann, link := s.newClient("ann", 0)
		link.set(func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			mu.Lock()
			sent = append(sent, r.Method+" "+r.URL.RequestURI())
			mu.Unlock()
			return next.RoundTrip(r)
		})
		impatient, giveUp := context.WithCancel(s.Context())
		first, waiter := s.lock(s.Context(), ann), s.lock(impatient, ann)
		giveUp()
		if err := s.within(time.Second, waiter.result); !errors.Is(err, context.Canceled) {
			s.Errorf("the wait has ended with %v", err)
		}
		first.release()
		must(s.T, s.within(time.Second, first.result))
		link.set(nil)
		next := s.lock(s.Context(), ann)
		for _, want := range []string{`"Owner":"ann"`, `"Token":0`} {
			for _, line := range sent {
				s.start("%s", line)
			}
			s.expect(s.start("GET /locks/service/web/leader"), want)
			next.release()
		}
	})
}

func TestClientWatchesAgain(t *testing.T) {
	inService(t, func(s *service) {
		ann, link := s.newClient("ann", 0)
		var requests atomic.Int32
		link.set(func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			requests.Add(1)
			return next.RoundTrip(r)
		})
		s.cluster.Call(0, Put{Key: "/web/a", Value: "1"})
		views := make(chan string, 100)
		go func() {
			for view, err := range ann.WatchKeys(s.Context(), "/web/") {
				views <- fmt.Sprint(view, err)
			}
		}()
		s.expect(views, "map[/web/a:{1}] <nil>")
		if time.Sleep(time.Minute); requests.Load() != 1 {
			s.Errorf("an idle watch has taken %d requests", requests.Load())
		}

		s.cluster.Cut(0)
		s.cluster.Call(1, Delete{"/web/a"})
		s.expect(views, "map[] <nil>")
		s.cluster.Heal()
		s.isSilent[1].Store(true)
		s.cluster.Call(2, Put{Key: "/web/b", Value: "2"})
		s.expect(views, "map[/web/b:{2}] <nil>")
		s.cluster.Kill(2)
		s.expect(views, "map[/web/b:{2}] <nil>")
		s.cluster.Call(0, Put{Key: "/web/b", Value: "3"})
		s.expect(views, "map[/web/b:{3}] <nil>")

		s.lock(s.Context(), ann)
		for view, err := range ann.WatchLocks(s.Context(), "service/") {
			if must(s.T, err); view["service/web/leader"].Owner == "ann" {
				break
			}
		}
	})
}

func TestClientRefusesBadSettings(t *testing.T) {
	inService(t, func(s *service) {
		elsewhere := httptest.NewTestServer(s.T, http.NotFoundHandler()).Client()
		for want, c := range map[string]*client.Client{
			"has no Servers":    {},
			"needs a URL":       {Servers: []string{"a:8001"}, HTTP: s.client},
			"ttl must be":       {Servers: []string{"http://a/"}, HTTP: s.client, TTL: time.Hour},
			"at least a second": {Servers: []string{"http://a"}, HTTP: s.client, TTL: 10},
			"404 Not Found":     {Servers: []string{"http://a"}, HTTP: elsewhere},
		} {
			if err := s.within(time.Second, s.lock(s.Context(), c).result); !strings.Contains(fmt.Sprint(err), want) {
				s.Errorf("got the error %v, want one with %q", err, want)
			}
		}
	})
}
