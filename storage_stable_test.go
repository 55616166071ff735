package raft

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/protocol/clusterid"
	"github.com/hashicorp/raft/internal/storage/stablekeys"
)

// plainStable is a StableStore without SetAll that fails after a given number of writes.
type plainStable struct {
	StableStore
	writes int
}

func (s *plainStable) write(f func() error) error {
	if s.writes == 0 {
		return errInjected
	}
	s.writes--
	return f()
}

func (s *plainStable) Set(key, val []byte) error {
	return s.write(func() error { return s.StableStore.Set(key, val) })
}

func (s *plainStable) SetUint64(key []byte, val uint64) error {
	return s.write(func() error { return s.StableStore.SetUint64(key, val) })
}

func stateText(h hardState) string {
	text := fmt.Sprintf("term %d", h.term)
	if h.vote != (serverRef{}) {
		text += fmt.Sprintf(" vote %s at %s", h.vote.id, h.vote.addr)
	}
	return text
}

func mustLoad(t *testing.T, s StableStore) string {
	t.Helper()
	h, err := loadHardState(s)
	if err != nil {
		t.Fatal(err)
	}
	return stateText(h)
}

// A crash between the writes of a vote loses the new vote, and never turns an older vote into a
// vote of the new term.
func TestSaveHardStateCrash(t *testing.T) {
	forA, forB := serverRef{"a", "A"}, serverRef{"b", "B"}
	for _, tt := range []struct {
		before, save hardState

		// want is the expected state after a crash before the first write, the second write, and so
		// on.
		want []string
	}{
		{hardState{}, hardState{1, forA},
			[]string{"term 0", "term 1", "term 1", "term 1", "term 1 vote a at A"}},
		{hardState{4, forA}, hardState{5, forB},
			[]string{"term 4 vote a at A", "term 5", "term 5", "term 5", "term 5 vote b at B"}},
		{hardState{4, forA}, hardState{5, serverRef{}},
			[]string{"term 4 vote a at A", "term 5"}},
		// The term is already stored, and only the vote is new.
		{hardState{5, serverRef{}}, hardState{5, forB},
			[]string{"term 5", "term 5", "term 5", "term 5", "term 5 vote b at B"}},
		// Two servers have had the same address, and the vote must never go to the wrong one.
		{hardState{4, serverRef{"a", "X"}}, hardState{5, serverRef{"b", "X"}},
			[]string{"term 4 vote a at X", "term 5", "term 5", "term 5", "term 5 vote b at X"}},
	} {
		for writes := range tt.want {
			s := NewInmemStore()
			if err := saveHardState(s, tt.before); err != nil {
				t.Fatal(err)
			}
			err := saveHardState(&plainStable{s, writes}, tt.save)
			if done := writes == len(tt.want)-1; done != (err == nil) || !done && !errors.Is(err, errInjected) {
				t.Errorf("%s to %s, %d writes: %v", stateText(tt.before), stateText(tt.save), writes, err)
			}
			if got := mustLoad(t, s); got != tt.want[writes] {
				t.Errorf("%s to %s, %d writes: %s, want %s", stateText(tt.before), stateText(tt.save), writes, got, tt.want[writes])
			}
		}
	}
}

// If a store has SetAll, the term and vote are written under the same keys that hashicorp/raft
// reads.
func TestSaveHardStateAtOnce(t *testing.T) {
	s := NewInmemStore()
	if err := saveHardState(s, hardState{7, serverRef{"a", "A"}}); err != nil {
		t.Fatal(err)
	}
	if got, want := mustLoad(t, s), "term 7 vote a at A"; got != want {
		t.Errorf("loaded %s, want %s", got, want)
	}
	// hashicorp/raft reads these three keys.
	addr, err1 := s.Get([]byte("LastVoteCand"))
	voteTerm, err2 := s.GetUint64([]byte("LastVoteTerm"))
	term, err3 := s.GetUint64([]byte("CurrentTerm"))
	if err := errors.Join(err1, err2, err3); err != nil || string(addr) != "A" || voteTerm != 7 || term != 7 {
		t.Errorf("the store has the candidate %q, vote term %d and term %d (error %v), want A, 7 and 7", addr, voteTerm, term, err)
	}
}

// The stores below embed InmemStore and inherit its SetAll method, which bypasses the methods that
// they override.

// group is the store of one Raft group among several. It prefixes its keys, so that the groups can
// share one store.
type group struct{ *InmemStore }

func (g group) Set(key, val []byte) error { return g.InmemStore.Set(g.key(key), val) }
func (g group) SetUint64(key []byte, val uint64) error {
	return g.InmemStore.SetUint64(g.key(key), val)
}
func (g group) Get(key []byte) ([]byte, error)       { return g.InmemStore.Get(g.key(key)) }
func (g group) GetUint64(key []byte) (uint64, error) { return g.InmemStore.GetUint64(g.key(key)) }
func (g group) key(key []byte) []byte                { return append([]byte("g/"), key...) }

// secret is a store that encrypts numbers, and can still read unencrypted ones.
type secret struct{ *InmemStore }

func (s secret) SetUint64(key []byte, val uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64([]byte("secret"), ^val))
}

func (s secret) GetUint64(key []byte) (uint64, error) {
	val, err := s.Get(key)
	if plain, ok := bytes.CutPrefix(val, []byte("secret")); ok {
		return ^binary.BigEndian.Uint64(plain), err
	}
	return s.InmemStore.GetUint64(key)
}

// cachedNumbers is a store that caches the numbers that it has written or read.
type cachedNumbers struct {
	*InmemStore
	numbers map[string]uint64
}

func (c cachedNumbers) SetUint64(key []byte, val uint64) error {
	c.numbers[string(key)] = val
	return c.InmemStore.SetUint64(key, val)
}

func (c cachedNumbers) GetUint64(key []byte) (val uint64, err error) {
	val, ok := c.numbers[string(key)]
	if !ok {
		val, err = c.InmemStore.GetUint64(key)
		c.numbers[string(key)] = val
	}
	return val, err
}

// flushed is a store that writes each value both to memory and to a simulated disk. Get reads only
// the memory.
type flushed struct{ *InmemStore }

func (f flushed) Set(key, val []byte) error {
	return errors.Join(f.InmemStore.Set(key, val), f.InmemStore.Set(append([]byte("disk/"), key...), val))
}

func (f flushed) SetUint64(key []byte, val uint64) error {
	return errors.Join(f.InmemStore.SetUint64(key, val), f.InmemStore.SetUint64(append([]byte("disk/"), key...), val))
}

// onDisk reads the simulated disk of a flushed store, as a restart after a crash would.
type onDisk struct{ *InmemStore }

func (d onDisk) Get(key []byte) ([]byte, error) {
	return d.InmemStore.Get(append([]byte("disk/"), key...))
}
func (d onDisk) GetUint64(key []byte) (uint64, error) {
	return d.InmemStore.GetUint64(append([]byte("disk/"), key...))
}

// If a store embeds InmemStore and overrides its methods, the node writes the term and vote through
// the overriding methods, and not through the inherited SetAll (R1).
func TestHardStateOfEmbeddingStore(t *testing.T) {
	for name, make := range map[string]func(*InmemStore) (store, restarted StableStore){
		"prefix": func(s *InmemStore) (StableStore, StableStore) { return group{s}, group{s} },
		"secret": func(s *InmemStore) (StableStore, StableStore) { return secret{s}, secret{s} },
		"cache": func(s *InmemStore) (StableStore, StableStore) {
			c := cachedNumbers{s, map[string]uint64{}}
			return c, c // The node restarts within the same process, so the cache survives.
		},
		"flush": func(s *InmemStore) (StableStore, StableStore) { return flushed{s}, onDisk{s} },
	} {
		t.Run(name, func(t *testing.T) {
			inner := NewInmemStore()
			store, restarted := make(inner)
			for term := range uint64(3) {
				must(t, saveHardState(store, hardState{term + 7, serverRef{"a", "A"}}))
				if got, want := mustLoad(t, restarted), fmt.Sprintf("term %d vote a at A", term+7); got != want {
					t.Errorf("loaded %s, want %s", got, want)
				}
			}
			if term, _ := inner.GetUint64(keyCurrentTerm); name == "secret" && term == 9 {
				t.Error("the term is stored unencrypted")
			}
		})
	}
}

// The first release of BatchStableStore required only the method SetAll. The node still saves a
// vote in a single write if a store has only that method of the interface.
func TestHardStateInOneWrite(t *testing.T) {
	s := new(tapedStore)
	must(t, saveHardState(s, hardState{7, serverRef{"a", "A"}}))
	if len(s.tape) != 1 {
		t.Errorf("the store got the writes %q, want a single one", s.tape)
	}
}

// hashicorpVote stores a vote in the way that hashicorp/raft does.
func hashicorpVote(t *testing.T, s StableStore, term uint64, addr string) {
	t.Helper()
	err := errors.Join(s.SetUint64(keyCurrentTerm, term), s.SetUint64(keyLastVoteTerm, term), s.Set(keyLastVoteCand, []byte(addr)))
	if err != nil {
		t.Fatal(err)
	}
}

// hashicorp/raft stores only the candidate's address with a vote, so such a vote is loaded without
// a ServerID. A ServerID that this library stored for an earlier vote is ignored.
func TestLoadHardStateOfHashicorp(t *testing.T) {
	s := NewInmemStore()
	if got, want := mustLoad(t, s), "term 0"; got != want {
		t.Errorf("an empty store loaded as %s", got)
	}
	hashicorpVote(t, s, 3, "A")
	if got, want := mustLoad(t, s), "term 3 vote  at A"; got != want {
		t.Errorf("loaded %s, want %s", got, want)
	}
	if err := saveHardState(s, hardState{4, serverRef{"a", "A"}}); err != nil {
		t.Fatal(err)
	}
	hashicorpVote(t, s, 5, "A") // The same address may belong to another server by now.
	if got, want := mustLoad(t, s), "term 5 vote  at A"; got != want {
		t.Errorf("loaded %s, want %s", got, want)
	}
	// hashicorp/raft may also store a new term without a vote.
	if err := s.SetUint64(keyCurrentTerm, 6); err != nil {
		t.Fatal(err)
	}
	if got, want := mustLoad(t, s), "term 6"; got != want {
		t.Errorf("loaded %s, want %s", got, want)
	}
	// A vote with an empty address counts as no vote.
	hashicorpVote(t, s, 7, "")
	if got, want := mustLoad(t, s), "term 7"; got != want {
		t.Errorf("loaded %s, want %s", got, want)
	}
}

// If the stored ServerID of a vote is damaged, the vote is still loaded, with only the candidate's
// address.
func TestLoadHardStateDamagedID(t *testing.T) {
	good := encodeVoteID(hardState{5, serverRef{"a", "A"}})
	huge := binary.AppendUvarint(binary.BigEndian.AppendUint64(nil, 5), 1<<63)
	for _, rec := range [][]byte{nil, {}, good[:7], good[:8], good[:9], append([]byte{1}, good...), huge,
		encodeVoteID(hardState{4, serverRef{"a", "A"}}), encodeVoteID(hardState{5, serverRef{"a", "B"}})} {
		s := NewInmemStore()
		hashicorpVote(t, s, 5, "A")
		if err := s.Set(keyLastVoteID, rec); err != nil {
			t.Fatal(err)
		}
		if got, want := mustLoad(t, s), "term 5 vote  at A"; got != want {
			t.Errorf("with the record %x the store loaded as %s, want %s", rec, got, want)
		}
	}
}

// loadPromise rejects an absurdly long lease promise from a damaged store, because the server would
// otherwise never campaign.
func TestLoadPromise(t *testing.T) {
	failed := errors.New("failed")
	saved := NewInmemStore()
	if err := savePromise(saved, time.Second); err != nil {
		t.Fatal(err)
	}
	damaged := NewInmemStore()
	if err := damaged.SetUint64(keyLeasePromise, 1<<63); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name  string
		store StableStore
		want  time.Duration
		err   string // part of the expected error, or "" for none
	}{
		{"none", NewInmemStore(), 0, ""},
		{"one", saved, time.Second, ""},
		{"a damaged one", damaged, 0, "no promise is longer than"},
		{"a store that fails", failingStable{saved, "LeasePromise", failed}, 0, "failed"},
	} {
		got, err := loadPromise(tt.store)
		if got != tt.want || (err != nil) != (tt.err != "") || err != nil && !strings.Contains(err.Error(), tt.err) {
			t.Errorf("%s: loadPromise returned %v, %v", tt.name, got, err)
		}
	}
}

// failingStable fails to read one key.
type failingStable struct {
	StableStore
	key string
	err error
}

func (s failingStable) Get(key []byte) ([]byte, error) {
	if string(key) == s.key {
		return nil, s.err
	}
	return s.StableStore.Get(key)
}

func (s failingStable) GetUint64(key []byte) (uint64, error) {
	if string(key) == s.key {
		return 0, s.err
	}
	return s.StableStore.GetUint64(key)
}

// Stores report a missing key in several ways. loadHardState recognizes all of them, and treats any
// other error as a failure.
func TestLoadHardStateErrors(t *testing.T) {
	for key, text := range map[string]string{
		"CurrentTerm":  "failed to load current term: injected",
		"LastVoteTerm": "failed to load last vote term: injected",
		"LastVoteCand": "failed to load last vote candidate: injected",
		"LastVoteID":   "failed to load last vote ID: injected",
	} {
		s := NewInmemStore()
		if err := saveHardState(s, hardState{5, serverRef{"a", "A"}}); err != nil {
			t.Fatal(err)
		}
		if _, err := loadHardState(failingStable{s, key, errInjected}); err == nil || err.Error() != text || !errors.Is(err, errInjected) {
			t.Errorf("unreadable key %s: got error %v, want %q", key, err, text)
		}
		for _, absent := range []error{nil, errors.New("not found"), fmt.Errorf("store: %w", ErrLogNotFound)} {
			h, err := loadHardState(failingStable{s, key, absent})
			if err != nil || h.vote == (serverRef{"a", "A"}) {
				t.Errorf("%s absent with %v: %s, %v", key, absent, stateText(h), err)
			}
		}
	}
}

func TestCandidateIs(t *testing.T) {
	for _, tt := range []struct {
		a, b serverRef
		want bool
	}{
		{serverRef{"a", "A"}, serverRef{"a", "A"}, true},
		{serverRef{"a", "A"}, serverRef{"a", "B"}, true},  // The server has moved.
		{serverRef{"a", "A"}, serverRef{"b", "A"}, false}, // Another server has reused the address.
		// Without an ID the addresses are compared.
		{serverRef{"", "A"}, serverRef{"a", "A"}, true},
		{serverRef{"", "A"}, serverRef{"a", "B"}, false},
	} {
		if tt.a.is(tt.b) != tt.want || tt.b.is(tt.a) != tt.want {
			t.Errorf("%+v is %+v: want %v", tt.a, tt.b, tt.want)
		}
	}
}

// rawStable is a StableStore that keeps numbers as bytes, as on-disk stores do.
type rawStable map[string][]byte

func (s rawStable) Set(key, val []byte) error { s[string(key)] = val; return nil }

func (s rawStable) SetUint64(key []byte, val uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

func (s rawStable) Get(key []byte) ([]byte, error) { return s[string(key)], nil }

func (s rawStable) GetUint64(key []byte) (uint64, error) {
	switch val := s[string(key)]; {
	case val == nil:
		return 0, errKeyNotFound
	case len(val) < 8:
		return 0, errors.New("no number")
	default:
		return binary.BigEndian.Uint64(val), nil
	}
}

// loadHardState copes with arbitrary stored bytes. A malformed number is an error. If the stored
// ServerID is damaged, the vote is loaded without it. Saving a loaded state and loading it again
// gives the same state.
func FuzzHardState(f *testing.F) {
	five := binary.BigEndian.AppendUint64(nil, 5)
	f.Add(five, five, []byte("A"), encodeVoteID(hardState{5, serverRef{"a", "A"}}))
	f.Add(five, five, []byte("A"), encodeVoteID(hardState{4, serverRef{"a", "A"}}))
	f.Add(five, five, []byte("A"), encodeVoteID(hardState{5, serverRef{"a", "B"}}))
	f.Add(five, five, []byte("A"), binary.AppendUvarint(bytes.Clone(five), 1<<63))
	f.Add(five, five, []byte("A"), append(bytes.Clone(five), 0x80))
	f.Add(five[:7], five, []byte("A"), []byte{})
	f.Add(five, five[:3], []byte{}, five)
	f.Fuzz(func(t *testing.T, term, voteTerm, addr, rec []byte) {
		s := rawStable{"CurrentTerm": term, "LastVoteTerm": voteTerm, "LastVoteCand": addr, "LastVoteID": rec}
		var h hardState
		var err error
		checkAllocation(t, len(term)+len(voteTerm)+len(addr)+len(rec), func() { h, err = loadHardState(s) })
		if (err != nil) != (len(term) < 8 || len(voteTerm) < 8) {
			t.Fatalf("loading the values %x %x %x %x had the unexpected result %v", term, voteTerm, addr, rec, err)
		}
		if err != nil {
			return
		}
		if voted := bytes.Equal(term[:8], voteTerm[:8]) && h.term > 0 && len(addr) > 0; voted != (h.vote != serverRef{}) {
			t.Errorf("the values %x %x %x %x were wrongly loaded as %s", term, voteTerm, addr, rec, stateText(h))
		}
		if h.vote.id != "" && !bytes.Equal(rec, encodeVoteID(h)) && !nonMinimalUvarint(rec[8:]) {
			t.Errorf("%x is taken for the record of %s", rec, stateText(h))
		}
		again := rawStable{}
		must(t, saveHardState(again, h))
		if got := mustLoad(t, again); got != stateText(h) {
			t.Errorf("%s was saved, %s loaded", stateText(h), got)
		}
	})
}

// nonMinimalUvarint reports whether b begins with a varint that is longer than necessary.
func nonMinimalUvarint(b []byte) bool {
	n, k := binary.Uvarint(b)
	return k > len(binary.AppendUvarint(nil, n))
}

// The following functions are exported for stable_crash_test.go, which is outside the package.

// SaveHardState stores a term and vote as a node does when they change.
func SaveHardState(s StableStore, term uint64, vote ServerID) error {
	h := hardState{term: term}
	if vote != "" {
		h.vote = serverRef{vote, "addr-" + ServerAddress(vote)}
	}
	return saveHardState(s, h)
}

// LoadHardState loads the term and vote as a starting node does, and returns them as text.
func LoadHardState(s StableStore) (string, error) {
	h, err := loadHardState(s)
	return stateText(h), err
}

// unwritableStable is a store whose Set always fails.
type unwritableStable struct {
	StableStore
	err error
}

func (s unwritableStable) Set(key, val []byte) error { return s.err }

// At startup, a node checks whether its store accepts keys other than those of hashicorp/raft. A
// store failure during this check is not mistaken for a refusal of those keys.
func TestFailureIsNoRefusalOfKeys(t *testing.T) {
	for _, tt := range []struct {
		name              string
		has               []byte
		readErr, writeErr error
		refuses           bool
	}{
		{"an unknown key", nil, nil, errInjected, true},
		{"a full disk", nil, nil, syscall.ENOSPC, false},
		{"a broken disk", nil, nil, syscall.EIO, false},
		{"an unreadable vote", keyLastVoteID, syscall.EIO, nil, false},
		{"any failure after JoinCluster", keyAdmission, nil, errInjected, false},
		{"any failure with an unrestored snapshot", keyUnrestored, nil, errInjected, false},
	} {
		store := NewInmemStore()
		if tt.has != nil {
			must(t, store.Set(tt.has, []byte("kept")))
		}
		var s StableStore = unwritableStable{store, tt.writeErr}
		if tt.readErr != nil {
			s = failingStable{store, string(tt.has), tt.readErr}
		}
		own, refusal, _ := keysOf(s).Check()
		if hides := stablekeys.DiscardsAdded(own); hides != tt.refuses || (refusal != nil) != tt.refuses {
			t.Errorf("%s: Check returned a %T and the refusal %v", tt.name, own, refusal)
		}
		if rec, _ := store.Get(tt.has); tt.has != nil && string(rec) != "kept" {
			t.Errorf("%s: the probe has left %q", tt.name, rec)
		}
	}
}

// lateStable fails the first Get of one key.
type lateStable struct {
	StableStore
	key string
}

func (s *lateStable) Get(key []byte) ([]byte, error) {
	if string(key) == s.key {
		s.key = ""
		return nil, errInjected
	}
	return s.StableStore.Get(key)
}

// A transient read error is not treated as a missing key, because the server would then forget its
// vote.
func TestFailureIsNoMissingKey(t *testing.T) {
	store := NewInmemStore()
	must(t, saveHardState(store, hardState{3, serverRef{"a", "A"}}))
	s, err := keysOf(&lateStable{failingStable{store, "LastVoteCand", errInjected}, "NoSuchKey"}).TranslateNotFound()
	must(t, err)
	if h, err := loadHardState(s); !errors.Is(err, errInjected) {
		t.Errorf("loaded %s with error %v, want the injected error", stateText(h), err)
	}
	s, _, err = keysOf(&lateStable{store, "LastVoteID"}).Check()
	must(t, err)
	if h, err := loadHardState(s); err != nil || h.vote.id != "a" {
		t.Errorf("after the probe: %s, %v", stateText(h), err)
	}
}

// outageStable is a store that fails a number of consecutive calls, from a given call on.
type outageStable struct {
	StableStore
	calls, from, length int
}

func (s *outageStable) check() error {
	if s.calls++; s.calls > s.from && s.calls <= s.from+s.length {
		return errInjected
	}
	return nil
}

func (s *outageStable) Get(key []byte) ([]byte, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	return s.StableStore.Get(key)
}

func (s *outageStable) GetUint64(key []byte) (uint64, error) {
	if err := s.check(); err != nil {
		return 0, err
	}
	return s.StableStore.GetUint64(key)
}

func (s *outageStable) Set(key, value []byte) error {
	if err := s.check(); err != nil {
		return err
	}
	return s.StableStore.Set(key, value)
}

// No matter when during startup the StableStore fails, or for how long, the node either fails to
// start or has read all its keys.
func TestOutageAtStartHidesNoKey(t *testing.T) {
	const id = clusterid.ID(10)
	for from := range 20 {
		for length := range 20 {
			w := newWorld(t, 1)
			n, store := w.add("n1"), NewInmemStore()
			must(t, saveAdmission(store, &admission{Number: 1, Since: 5}))
			must(t, store.Set(keyCluster, clusterid.Record{Tag: id.Binding()}.Encode()))
			n.stable = &outageStable{StableStore: store, from: from, length: length}
			if err := n.start(); err != nil {
				if length == 0 || !errors.Is(err, errInjected) {
					t.Errorf("%d failures after %d calls: %v", length, from, err)
				}
			} else if n.raft.admission.Load() == nil || n.raft.clusterTag().Bound() != id {
				t.Errorf("%d failures after %d calls: started with the admission %v and the tag %d", length, from, n.raft.admission.Load(), n.raft.clusterTag())
			}
		}
	}
}

// The tests spell out the keys of the StableStore, so they fail if a key is renamed.
var (
	keyCurrentTerm  = []byte("CurrentTerm")
	keyLastVoteCand = []byte("LastVoteCand")
	keyLastVoteTerm = []byte("LastVoteTerm")
	keyLastVoteID   = []byte("LastVoteID")
	keyLeasePromise = []byte("LeasePromise")
	keyAdmission    = []byte("Admission")
	keyCluster      = []byte("Cluster")
	keyUnrestored   = []byte("UnrestoredSnapshot")
)
