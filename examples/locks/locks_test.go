package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/raftstate/statetest"
)

func TestCommands(t *testing.T) {
	statetest.Check(t, machine, "testdata", func(rng *rand.Rand, s State) any {
		checkInvariants(t, s)
		name, ttl := fmt.Sprint("name", rng.IntN(2)), time.Duration(1+rng.IntN(3))*time.Second
		lease, _ := s.Leases.Get(name)
		token, ids := lease.Token+uint64(rng.IntN(2)), []uint64{0}
		for id := range s.Sessions.All() {
			ids = append(ids, id)
		}
		id := ids[rng.IntN(len(ids))]
		session, _ := s.Sessions.Get(id)
		for lock := range session.Claims.All() {
			if rng.IntN(4) == 0 {
				return []any{Leave{lock, id}, Withdraw{lock, id}}[rng.IntN(2)]
			}
		}
		commands := []any{
			Acquire{name, "ann", ttl}, Renew{name, token, ttl}, Release{name, token}, Upgrade{},
			Open{"bob", ttl}, Open{"cy", ttl}, KeepAlive{id}, Close{id},
			Enqueue{name, id}, Enqueue{name, id}, Enqueue{name, id}, Leave{name, id}, Put{name, "v", id}, Delete{name},
			Upgrade2{}, Withdraw{name, id},
		}
		return commands[rng.IntN(len(commands))]
	})
}

// docs/guides/raftstate.md shows this test.
func TestLease(t *testing.T) {
	statetest.Run(t, machine, func(t *testing.T, c *statetest.Cluster[State]) {
		session := c.Call(0, Open{Owner: "ann", TTL: 10 * time.Second})
		c.Kill(1)
		c.Kill(2)
		time.Sleep(time.Minute)
		c.Restart(1)
		c.Call(1, KeepAlive{session.ID}) // The outage has not ended the session.
		time.Sleep(11 * time.Second)
		if s := c.Read(0); s.Sessions.Len() != 0 {
			t.Error("a silent session has outlasted its lease")
		}
	})
}

// checkInvariants checks that the sessions list exactly their locks, places and keys.
func checkInvariants(t *testing.T, s State) {
	var listed, found raftstate.Map[string, bool]
	for id, session := range s.Sessions.All() {
		for lock, claim := range session.Claims.All() {
			if claim.Token != 0 {
				listed.Set(fmt.Sprint(id, "holds", lock, claim.Token), true)
			} else {
				listed.Set(fmt.Sprint(id, "awaits", lock, claim.Place), true)
			}
		}
		for key := range session.Keys.All() {
			listed.Set(fmt.Sprint(id, "has", key), true)
		}
	}
	for lock, lease := range s.Leases.All() {
		if lease.Session != 0 {
			found.Set(fmt.Sprint(lease.Session, "holds", lock, lease.Token), true)
		}
	}
	for lock, queue := range s.Queues.All() {
		if _, isHeld := s.Leases.Get(lock); !isHeld || queue.Len() == 0 {
			t.Errorf("%s has the queue %v, and is held: %t", lock, queue, isHeld)
		}
		for place, id := range queue.All() {
			found.Set(fmt.Sprint(id, "awaits", lock, place), true)
		}
	}
	for name, key := range s.Keys.All() {
		if key.Session != 0 {
			found.Set(fmt.Sprint(key.Session, "has", name), true)
		}
	}
	if !listed.Equal(found) {
		t.Errorf("the sessions list %v, but the state has %v", listed, found)
	}
}

var names = []string{"a", "b", "c"}

// A service is three servers with their handlers. Each request goes to the next one.
type service struct {
	*testing.T
	cluster  *statetest.Cluster[State]
	isSilent [3]atomic.Bool // The server sends its clients nothing more, as if it were paused.
	client   *http.Client
	stop     context.CancelFunc
	requests int
}

// inService runs a test in virtual time.
func inService(t *testing.T, test func(*service)) {
	statetest.Run(t, machine, func(t *testing.T, c *statetest.Cluster[State]) {
		stopping, stop := context.WithCancel(t.Context())
		s := &service{T: t, cluster: c, stop: stop}
		s.client = httptest.NewTestServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			i := slices.Index(names, r.Host)
			if !s.isSilent[i].Load() {
				routes(stopping, c.Replica(i), "secret").ServeHTTP(silencer{w, &s.isSilent[i]}, r)
			}
			if s.isSilent[i].Load() {
				<-r.Context().Done()
			}
		})).Client()
		test(s)
	})
}

// A silencer drops what a silent server writes.
type silencer struct {
	http.ResponseWriter
	isSilent *atomic.Bool
}

func (s silencer) Write(p []byte) (int, error) {
	if s.isSilent.Load() {
		return len(p), nil
	}
	return s.ResponseWriter.Write(p)
}

func (s silencer) Unwrap() http.ResponseWriter { return s.ResponseWriter }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newRequest takes the method and the path, and then any body after a further space.
func (s *service) newRequest(line string) *http.Request {
	s.requests++
	parts := append(strings.SplitN(line, " ", 3), "")
	r, err := http.NewRequestWithContext(s.Context(), parts[0], "http://"+names[s.requests%3]+parts[1], strings.NewReader(parts[2]))
	must(s.T, err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded") // As curl -d does.
	return r
}

// send returns a channel for the status and the body of the answer, once the request has had time
// to arrive.
func (s *service) send(r *http.Request) <-chan string {
	answer := make(chan string, 1)
	go func() {
		response, err := s.client.Do(r)
		if err != nil {
			answer <- err.Error()
			return
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body) // A part of the body fails the comparison.
		answer <- fmt.Sprint(response.StatusCode, " ", string(body))
	}()
	synctest.Sleep(100 * time.Millisecond)
	return answer
}

func (s *service) start(format string, args ...any) <-chan string {
	return s.send(s.newRequest(fmt.Sprintf(format, args...)))
}

// expect checks that the next answer or line has a text, and returns its ID or token, if any.
func (s *service) expect(answer <-chan string, want string) uint64 {
	s.Helper()
	var got string
	select {
	case got = <-answer:
	case <-time.After(2 * time.Minute):
	}
	if !strings.Contains(got, want) {
		s.Fatalf("got %.200q, want %q", got, want)
	}
	var result struct{ ID, Token uint64 }
	_ = json.Unmarshal([]byte(strings.TrimPrefix(got, "200 ")), &result)
	return result.ID + result.Token
}

func (s *service) open(owner, ttl string) uint64 {
	s.Helper()
	return s.expect(s.start("POST /sessions?owner=%s&ttl=%s", owner, ttl), `200 {"ID":`)
}

// watch returns the lines of a watch in brackets, and then "end".
func (s *service) watch(path string) <-chan string {
	r, lines := s.newRequest("GET "+path), make(chan string, 100)
	response, err := s.client.Do(r)
	must(s.T, err)
	if h := response.Header; !strings.HasPrefix(h.Get("Content-Type"), "text/plain") || h.Get("X-Content-Type-Options") != "nosniff" {
		s.Errorf("a browser could take a watch with the headers %v for a page", h)
	}
	go func() {
		defer response.Body.Close()
		for scanner := bufio.NewScanner(response.Body); scanner.Scan(); {
			lines <- "[" + scanner.Text() + "]"
		}
		lines <- "end"
	}()
	return lines
}

// expectEnd checks that the lease of a token ends a time after began.
func (s *service) expectEnd(lock string, token uint64, began time.Time, ttl time.Duration) {
	s.Helper()
	s.expect(s.start("GET /locks/%s?while=%d", lock, token), `200 {"Owner":"","Token":0}`)
	if held := time.Since(began); held < ttl || held > ttl+time.Second {
		s.Errorf("the lease has ended after %v, want %v", held, ttl)
	}
}

func TestLockWithoutASession(t *testing.T) {
	inService(t, func(s *service) {
		var token uint64
		for range 2 {
			r := s.newRequest("POST /locks/door?owner=ann&ttl=10s")
			r.Header.Set("Idempotency-Key", "first")
			token = s.expect(s.send(r), `200 {"Owner":"ann","Token":`)
		}
		s.expect(s.start("POST /locks/door?owner=bob&ttl=10s"), "409 the lock is held by ann")
		s.expect(s.start("DELETE /locks/door?token=1"), "409 the token does not hold")
		time.Sleep(8 * time.Second)
		renewed := time.Now()
		s.expect(s.start("PUT /locks/door?ttl=20s&token=%d", token), "200")
		s.expect(s.start("PUT /locks/door?ttl=1s&token=%d", token), "200") // It is late, and shorter.
		s.expectEnd("door", token, renewed, 20*time.Second)
	})
}

func TestRepeatedRenewalGetsNoStoredAnswer(t *testing.T) {
	inService(t, func(s *service) {
		id, token := s.open("ann", "3s"), s.expect(s.start("POST /locks/door?owner=bob&ttl=3s"), "200")
		renew := func(line, want string) {
			r := s.newRequest(line)
			r.Header.Set("Idempotency-Key", line)
			s.expect(s.send(r), want)
		}
		session, lock := fmt.Sprint("PUT /sessions/", id), fmt.Sprint("PUT /locks/door?ttl=3s&token=", token)
		renew(session, "200")
		renew(lock, "200")
		time.Sleep(5 * time.Second)
		renew(session, "404 the session has ended")
		renew(lock, "409 the token does not hold")
	})
}

func TestBadRequests(t *testing.T) {
	inService(t, func(s *service) {
		for line, want := range map[string]string{
			"POST /locks/door?ttl=1h":     "400 bad request: ttl",
			"POST /sessions":              "400 bad request: ttl",
			"POST /locks/%003?ttl=1s":     "400 bad request: text",
			"POST /locks/door?session=":   "400 bad request: session",
			"GET /locks/door?while=x":     "400 bad request: while",
			"PUT /keys/ v":                "400 bad request: the name",
			"PUT /keys/%ff v":             "400 bad request: text",
			"PUT /keys/k?session=0 v":     "400 bad request: no session",
			"PUT /keys/k?session=99 v":    "404 the session",
			"POST /locks/door?session=99": "404 the session",
			"PUT /keys/k?session=4; v":    "400 bad request: the query",
			"POST /locks/" + strings.Repeat("n", maxName+1) + "?ttl=1s": "400 bad request: a name",
			"GET /raft/backup": "403 ",
			"PUT /keys/k " + strings.Repeat("v", maxText+1):           "400 bad request: the body",
			"POST /sessions?ttl=1s " + strings.Repeat("v", maxText+1): "400 bad request: the body",
		} {
			s.expect(s.start("%s", line), want)
		}
		if state := s.cluster.Read(0); state.Keys.Len()+state.Leases.Len()+state.Sessions.Len() > 0 {
			s.Errorf("got the state %v", state)
		}
	})
}

func TestSessionsWaitTheirTurn(t *testing.T) {
	inService(t, func(s *service) {
		const ask, leave = "POST /locks/door?session=%d", "DELETE /locks/door?session=%d"
		last, second, silent, impatient, first := s.open("last", "1m"), s.open("second", "1m"), s.open("silent", "3s"), s.open("impatient", "1m"), s.open("first", "1m")
		plain := s.expect(s.start("POST /locks/door?owner=ann&ttl=10s"), "200")
		firsts, silents, impatients := s.start(ask, first), s.start(ask, silent), s.start(ask, impatient)
		s.start(ask, second)
		lasts, seconds := s.start(ask, last), s.start(ask, second) // A repetition keeps the place.

		s.expect(s.start(leave, impatient), `200 {"Owner":"","Token":0}`)
		s.expect(impatients, "409 the session neither holds")
		s.expect(silents, "404 the session has ended")
		token := s.expect(firsts, `200 {"Owner":"first"`)
		s.expect(s.start(ask, first), fmt.Sprintf(`"Token":%d,`, token))
		s.expect(s.start("PUT /locks/door?token=%d&ttl=1s", token), "409 a session holds")
		s.expect(s.start("DELETE /locks/door?token=%d", token), "200")
		next := s.expect(seconds, `200 {"Owner":"second"`)
		if len(lasts) > 0 {
			s.Errorf("the last session has got %q too early", <-lasts)
		}
		s.expect(s.start("DELETE /sessions/%d", second), "200")
		if final := s.expect(lasts, `200 {"Owner":"last"`); plain >= token || token >= next || next >= final {
			s.Errorf("the tokens %d, %d, %d and %d do not rise", plain, token, next, final)
		}
	})
}

func TestOnlyItsTokenReleasesALock(t *testing.T) {
	inService(t, func(s *service) {
		id := s.open("ann", "1m")
		former := s.expect(s.start("POST /locks/door?session=%d", id), "200")
		s.expect(s.start("DELETE /locks/door?token=%d", former), "200")
		held := fmt.Sprintf(`200 {"Owner":"ann","Token":%d,`, s.expect(s.start("POST /locks/door?session=%d", id), "200"))
		s.expect(s.start("DELETE /locks/door?token=%d", former), "409 the token does not hold")
		s.expect(s.start("DELETE /locks/door?session=%d", id), held)
		s.expect(s.start("GET /locks/door"), held)
	})
}

func TestNamesAreTakenAsTheyAre(t *testing.T) {
	inService(t, func(s *service) {
		all := []string{"a", "/a", "//a", "a/", "a//b", "a/b", "./a", "/./a", "b/../a", "..", "/", "service/web/leader"}
		for _, name := range all {
			s.expect(s.start("PUT /keys/%s %[1]s", name), "200")
			s.expect(s.start("POST /locks/%s?ttl=1m&owner=%[1]s", name), "200")
		}
		state := s.cluster.Read(0)
		for _, name := range all {
			key, _ := state.Keys.Get(name)
			if lease, _ := state.Leases.Get(name); key.Value != name || lease.Owner != name {
				s.Errorf("%q has the key %v and the lease %v", name, key, lease)
			}
		}
		s.expect(s.watch("/watch/keys///"), `"Changes":{"//a":{"Value":"//a"}}}]`)

		s.cluster.Call(0, Acquire{"old\xff\x07", "ann", time.Minute}) // Version 0 took any bytes as a name.
		s.expect(s.watch("/watch/locks/old"), `{"Owner":"ann"`)
	})
}

// A slowWriter stands for a connection that takes a second for each kilobyte.
type slowWriter struct {
	*httptest.ResponseRecorder
	deadline time.Time
}

func (w *slowWriter) SetWriteDeadline(deadline time.Time) error { w.deadline = deadline; return nil }

func (w *slowWriter) Write(p []byte) (int, error) {
	if time.Now().Add(time.Duration(len(p)) * time.Millisecond).After(w.deadline) {
		return 0, os.ErrDeadlineExceeded
	}
	time.Sleep(time.Duration(len(p)) * time.Millisecond)
	return w.ResponseRecorder.Write(p)
}

func TestSlowWatcherGetsItsFirstRows(t *testing.T) {
	inService(t, func(s *service) {
		const rows = 30
		for i := range rows {
			s.cluster.Call(0, Put{Key: fmt.Sprint(i), Value: strings.Repeat("v", 1000)})
		}
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
		defer cancel()
		w := &slowWriter{ResponseRecorder: httptest.NewRecorder()}
		routes(s.Context(), s.cluster.Replica(0), "").ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/watch/keys/", nil))
		var first struct{ Changes map[string]Key }
		if err := json.NewDecoder(w.Body).Decode(&first); err != nil || len(first.Changes) != rows {
			s.Errorf("got %d rows and the error %v, want %d", len(first.Changes), err, rows)
		}
	})
}

func TestKeysVanishWithTheirSession(t *testing.T) {
	inService(t, func(s *service) {
		id := s.open("ann", "2s")
		s.expect(s.start("PUT /keys/web/a?session=%d session=1&x=<b>\n{}", id), "200")
		lines := s.watch("/watch/keys/web/")
		s.expect(lines, fmt.Sprintf(`"Changes":{"web/a":{"Value":"session=1\u0026x=\u003cb\u003e\n{}","Session":%d}}}]`, id))
		s.expect(s.start("PUT /keys/webs?session=%d mine", id), "200")
		s.expect(s.start("PUT /keys/webs anybody's"), "200")
		for range 6 {
			time.Sleep(time.Second)
			s.expect(s.start("PUT /sessions/%d", id), "200")
		}
		s.expect(lines, "[]")
		s.expect(lines, `"Changes":{"web/a":null}}]`)
		s.expect(s.start("PUT /sessions/%d", id), "404 the session has ended")
		s.expect(s.start("GET /keys/web/a"), "404 there is no such key")
		s.expect(s.start("GET /keys/webs"), `200 {"Value":"anybody's"}`)
		s.expect(s.start("DELETE /keys/webs"), "200")
		s.expect(s.start("GET /keys/webs"), "404")
	})
}

func TestOutageEndsWatchesButNoLease(t *testing.T) {
	inService(t, func(s *service) {
		id, token := s.open("ann", "3s"), s.expect(s.start("POST /locks/door?owner=bob&ttl=3s"), "200")
		waiter := s.start("POST /locks/door?session=%d", id)
		lines := s.watch("/watch/locks/")
		s.expect(lines, `{"door":{"Owner":"bob"`)
		s.cluster.Cut(0)
		s.cluster.Cut(1)
		cut := time.Now()
		s.expect(lines, "[]")
		s.expect(lines, `[{"Error":"raftstate: this server may be missing changes`)
		s.expect(lines, "end")
		s.expect(waiter, "503 raftstate: this server may be missing changes")
		if silence := time.Since(cut); silence > 10*time.Second {
			s.Errorf("the watch was silent for %v", silence)
		}
		s.expect(s.start("GET /watch/keys/"), `503 {"Error":`)
		s.cluster.Heal()
		s.expect(s.start("GET /locks/door"), "bob")
		time.Sleep(time.Second)
		s.expect(s.start("PUT /sessions/%d", id), "200")
		s.expect(s.start("PUT /locks/door?token=%d&ttl=3s", token), "200")
	})
}

func TestWatchesDoNotHoldUpAShutdown(t *testing.T) {
	inService(t, func(s *service) {
		poll, lines := s.start("GET /locks/door?while=0"), s.watch("/watch/keys/")
		s.expect(lines, `"Changes":{}`)
		s.stop()
		s.expect(lines, "shutting down")
		if synctest.Sleep(time.Second); len(poll) == 0 {
			s.Error("the long poll goes on")
		}
		s.expect(poll, `200 {"Owner":"","Token":0}`)
	})
}

// The example of release 18 has written the backup. In it ann holds the door for a minute with the
// token 3, by a request with the key "first", and bob holds the gate for 30 s with the token 4.
func TestBackupOfVersion0(t *testing.T) {
	inService(t, func(s *service) {
		backup, err := os.Open("testdata/v0.backup")
		must(s.T, err)
		defer backup.Close()
		must(s.T, s.cluster.Replica(s.cluster.Leader()).Node.RestoreBackup(s.Context(), backup))
		r := s.newRequest("POST /locks/door?owner=ann&ttl=60s")
		r.Header.Set("Idempotency-Key", "first")
		s.expect(s.send(r), `200 {"Owner":"ann","Token":3}`)
		s.expect(s.start("GET /locks/gate"), `200 {"Owner":"bob","Token":4}`)
		s.expect(s.start("POST /locks/gate?session=%d", s.open("cy", "1m")), `200 {"Owner":"cy"`)
		renewed := time.Now()
		s.expect(s.start("PUT /locks/door?token=3&ttl=1s"), "200")
		time.Sleep(10 * time.Second)
		s.expectEnd("door", 3, renewed, time.Minute)
	})
}

func TestOnlyTheLeaderRunsJobs(t *testing.T) {
	var output strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&output)
	inService(t, func(s *service) {
		for i := range names {
			go lead(s.Context(), s.cluster.Replica(i))
		}
		time.Sleep(25 * time.Second)
		if state := s.cluster.Read(0); !state.IsUpgraded || !state.IsUpgraded2 {
			s.Error("the state still has an old version")
		}
	})
	if reports := strings.Count(output.String(), "0 locks are held"); reports != 3 {
		t.Errorf("got %d reports in 25 seconds, want 3", reports)
	}
}
