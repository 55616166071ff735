package raft

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
)

// keylessStore fails to open the snapshots whose IDs begin with a prefix.
type keylessStore struct {
	SnapshotStore
	prefix string
}

var errNoKey = errors.New("the key is gone")

func (s keylessStore) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	if strings.HasPrefix(id, s.prefix) {
		return nil, nil, errNoKey
	}
	return s.SnapshotStore.Open(id)
}

// tryStart starts a node on the stores, and returns what it logs, and its error.
func (d *offline) tryStart(snaps SnapshotStore) (logged string, err error) {
	conf := testConfig()
	logger, lines := testLogger()
	conf.Logger = logger
	_, err = newNode(conf, new(linesFSM), d, d, snaps, addrTransport{})
	return lines.String(), err
}

// damageMetadata empties the meta.json of the newest snapshot.
func (d *offline) damageMetadata(t *testing.T) {
	listed, err := d.snaps(t).List()
	must(t, err)
	f, err := d.files.Create(filepath.Join("/data/node/snapshots", listed[0].ID, "meta.json"))
	must(t, err)
	must(t, f.Close())
}

// idleServer has a snapshot of its whole log, and one before that.
func idleServer(t *testing.T) *offline {
	d := newOffline()
	d.write(t, 1, 1, "(a b)", "x", "y")
	d.snapshot(t, 2, 1, "a b", 1, "x")
	d.snapshot(t, 3, 1, "a b", 1, "x", "y")
	return d
}

func (d *offline) recoverAlone(snaps SnapshotStore) error {
	return RecoverCluster(testConfig(), new(linesFSM), d, d, snaps, addrTransport{}, configOf("a"))
}

func TestRefusalNamesItsCauseOnce(t *testing.T) {
	d := idleServer(t)
	must(t, d.DeleteRange(1, 3))
	snaps := keylessStore{d.snaps(t), "1-3-"}
	_, startErr := d.tryStart(snaps)
	for prefix, err := range map[string]error{"": startErr, "failed to restore any of the available snapshots: ": d.recoverAlone(snaps)} {
		text := fmt.Sprint(err)
		hasAllPhrases := strings.HasPrefix(text, prefix+"failed to load any existing snapshots: failed to open") && strings.Contains(text, "does not open")
		if !hasAllPhrases || !errors.Is(err, errOnlyCopy) || !errors.Is(err, errNoKey) || strings.Count(text, errNoKey.Error()) != 1 {
			t.Errorf("the error is: %v", err)
		}
	}
}

func TestRefusalOfOldMembersAdvisesWhatWorks(t *testing.T) {
	d := idleServer(t)
	must(t, d.recoverAlone(d.snaps(t)))
	d.damageMetadata(t)
	_, err := d.tryStart(d.snaps(t))
	if text := fmt.Sprint(err); !strings.Contains(text, "repeat that recovery") || !strings.Contains(text, "meta.json") || strings.Contains(text, remedy) {
		t.Fatalf("the start returns: %v", err)
	}
	must(t, d.recoverAlone(d.snaps(t)))
	_, err = d.tryStart(d.snaps(t))
	must(t, err)
}

func TestRecoveryPastDamagedMetadataIsNoLoss(t *testing.T) {
	d := idleServer(t)
	d.damageMetadata(t)
	must(t, d.recoverAlone(d.snaps(t)))
	if logged, err := d.tryStart(d.snaps(t)); err != nil || strings.Contains(logged, "lost entries") {
		t.Errorf("the start returns %v, and logs:\n%s", err, logged)
	}
}
