package fleet

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// A host whose log has lost its files is reported and keeps its replicas. It is well again once the
// files are back, or on a new directory.
func TestHostWhoseLogHasLostItsFiles(t *testing.T) {
	needSlow(t)
	inWorld(t, 4, 2, func(w *world) {
		with, _ := w.holders(w.shards[0])
		m := with[len(with)-1]
		log, away := filepath.Join(m.dir, "shared"), filepath.Join(w.TempDir(), "away")
		expectReport := func() {
			w.Helper()
			groups := m.fleet().Host.Groups()
			time.Sleep(2 * deadAfter)
			report := w.report()
			if !slices.ContainsFunc(report.Troubles, func(t Trouble) bool { return t.Host == m.id }) || w.mayStop(m) {
				w.Fatalf("%s is not reported, or may stop: %+v", m.id, report)
			}
			w.mustFail(m.fleet().lastReconcile.Load().pendingByGroup[w.shards[0]], "give the whole host a new directory")
			if now := m.fleet().Host.Groups(); !slices.Equal(now, groups) {
				w.Fatalf("%s has had the replicas %v, and now has %v", m.id, groups, now)
			}
			w.writeEverywhere()
			for _, shard := range w.shards {
				_, err := w.backUp(shard)
				w.must(err)
			}
		}
		w.must(os.Rename(log, away))
		expectReport()
		w.must(os.Rename(away, log))
		if w.verify(); len(w.report().Troubles) > 0 {
			w.Fatalf("the troubles outlast the return of the files: %+v", w.report())
		}

		w.must(os.RemoveAll(m.dir))
		expectReport()
		w.wipe(m)
		w.start(m)
		w.verify()
	})
}
