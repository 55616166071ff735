package attest

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/metrics"
)

// This file keeps a server informed about its own certificate. Open connections keep working after
// a certificate expires, so without these checks nobody would notice the expiry until a restarted
// server fails to connect.

const (
	// Patience is how long a response to an operator's request may be delayed while the certificate
	// is reloaded.
	Patience = 250 * time.Millisecond

	// maxAge is how old the last reading of the certificate may be before State starts a new one in
	// the background.
	maxAge = time.Second
)

// State describes a server's certificate. It has the same fields as raft.Certificate, where they
// are documented.
type State struct {
	Expires time.Time
	Warning string
	Error   string
	Refused bool
}

// Checker is a transport that knows its certificate. The type parameters stand for raft.ServerID
// and raft.Certificate.
type Checker[ID, C any] interface {
	CheckCertificate(id ID, patience time.Duration) *C
}

// Watch loads and checks a server's TLS configuration on demand. Reloads run on a separate
// goroutine, because reading the files may hang. To use a Watch, set the exported fields and then
// call Read.
type Watch struct {
	Config func() (*tls.Config, error)
	Files  Files

	// Skipped describes the certificates that Config has left out; may be nil.
	Skipped func() []string

	ServerIDs func(*x509.Certificate) []string // nil if certificates need not name their servers
	Logger    hclog.Logger
	Spawn     func(func()) bool // starts a goroutine, unless the transport is closed

	last atomic.Pointer[reading]

	mu      sync.Mutex
	pending chan struct{} // closed when the read in progress ends; nil if there is none
}

// reading is the immutable result of loading and checking the server's TLS certificate once; see
// Watch.Read.
type reading struct {
	at          time.Time
	loadErr     error        // why the configuration could not be read
	certificate *Certificate // the last certificate that could be read; nil if there is none
	servers     []string
	skipped     []string // the result of Watch.Skipped

	// logged is the level of the last log line about the certificate; NoLevel while all is well.
	logged hclog.Level

	// distrust is why a peer with the same TLS configuration would reject the certificate (see
	// checkBothEnds), or nil. The error is reported only if an earlier certificate of this server
	// has passed that check, because some valid setups never pass: a server need not trust its own
	// issuer, and a server without peers needs no client certificate.
	distrust   error
	wasTrusted bool
}

// Read calls w.Config to load the TLS configuration, and checks the certificate. It returns the
// error of w.Config. Calls must not overlap.
func (w *Watch) Read() error {
	var r reading
	if last := w.last.Load(); last != nil {
		r = *last
	}
	config, err := w.Config()
	if r.loadErr = err; err == nil {
		r.loadErr = w.examine(&r, config)
		w.noteSkipped(&r)
	}
	r.at = time.Now()
	if r.certificate != nil {
		w.report(&r)
	}
	w.last.Store(&r)
	return err
}

func (w *Watch) examine(r *reading, config *tls.Config) error {
	c, err := Examine(config, w.Files)
	if err != nil {
		return err
	}
	r.certificate, r.distrust = c, c.checkBothEnds()
	r.wasTrusted = r.wasTrusted || r.distrust == nil
	if w.ServerIDs != nil {
		r.servers = w.ServerIDs(c.presented[0])
	}
	return nil
}

// noteSkipped records the certificates that the configuration lacks, and logs each of them once.
func (w *Watch) noteSkipped(r *reading) {
	if w.Skipped == nil {
		return
	}
	before := r.skipped
	r.skipped = w.Skipped()
	for _, reason := range r.skipped {
		if !slices.Contains(before, reason) {
			w.Logger.Warn("ignoring a TLS certificate that can't be used", "reason", reason)
		}
	}
}

// report emits the gauge of the certificate's remaining time, and logs when the certificate nears
// expiry, becomes unusable or is renewed.
func (w *Watch) report(r *reading) {
	s, before := r.state(""), r.logged
	metrics.SetGauge([]string{"raft", "certificate", "secondsLeft"}, float32(s.Expires.Sub(r.certificate.now()).Seconds()))
	switch {
	case s.Refused:
		if r.logged = hclog.Error; before != r.logged {
			w.Logger.Error("new connections fail until the TLS certificate is replaced", "error", s.Error)
		}
	case s.Warning != "":
		if r.logged = hclog.Warn; before != r.logged {
			w.Logger.Warn("the TLS certificate expires soon", "reason", s.Warning)
		}
	default:
		if r.logged = hclog.NoLevel; before != r.logged {
			w.Logger.Info("the TLS certificate has been renewed", "expires", Date(s.Expires))
		}
	}
}

// state evaluates the loaded certificate at the current time. Unless id is empty, the certificate
// must name that server ID.
func (r *reading) state(id string) *State {
	s, c := new(State), r.certificate
	if r.loadErr != nil {
		s.Error = "the TLS configuration does not load: " + r.loadErr.Error()
	}
	if c == nil {
		s.Refused = true
		return s
	}
	err := cmp.Or(c.CheckDates(), c.CheckSignature())
	switch {
	case err != nil:
	case r.distrust != nil && r.wasTrusted:
		err = r.distrust
	case id != "" && !(&Peer[string]{Servers: r.servers}).Includes([]byte(id)):
		err = fmt.Errorf("%s is for %q, not for %q", c.name(c.presented[0]), r.servers, id)
	}
	s.Expires = slices.MinFunc(c.chain, byExpiry).NotAfter
	switch {
	case err != nil && s.Error != "":
		s.Error, s.Refused = err.Error()+", and "+s.Error, true
	case err != nil:
		s.Error, s.Refused = err.Error(), true
	default:
		s.Warning = c.expiryWarning()
	}
	return s
}

// State returns the state of the certificate of the server with the given ID, or nil if w is nil.
// It waits up to patience for the certificate to be reloaded. If the reload takes longer, State
// uses the previous result.
func (w *Watch) State(id string, patience time.Duration) *State {
	if w == nil {
		return nil
	}
	if patience > 0 {
		w.awaitReading(patience)
	} else if time.Since(w.last.Load().at) >= maxAge {
		w.refresh()
	}
	if w.ServerIDs == nil {
		id = ""
	}
	r := w.last.Load()
	s := r.state(id)
	if len(r.skipped) > 0 {
		s.Warning = strings.TrimSuffix(strings.Join(r.skipped, "; ")+"; "+s.Warning, "; ")
	}
	return s
}

// awaitReading waits until the certificate has been loaded by a read that began after this call. A
// read that is already in progress may have missed a change, so awaitReading then also waits for
// the next read.
func (w *Watch) awaitReading(patience time.Duration) {
	timeout := time.NewTimer(patience)
	defer timeout.Stop()
	for range 2 {
		done, isNew := w.refresh()
		select {
		case <-done:
		case <-timeout.C:
			return
		}
		if isNew {
			return
		}
	}
}

// refresh starts reloading the certificate, unless a reload is in progress. done is closed when
// that reload has ended.
func (w *Watch) refresh() (done <-chan struct{}, isNew bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending != nil {
		return w.pending, false
	}
	pending := make(chan struct{})
	w.pending = pending
	read := func() {
		_ = w.Read() // Read also stores the error, for State to report
		w.mu.Lock()
		defer w.mu.Unlock()
		w.pending = nil
		close(pending)
	}
	if !w.Spawn(read) {
		close(pending)
	}
	return pending, true
}
