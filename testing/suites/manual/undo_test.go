package manual

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A wrong delete is noticed after more writes and several snapshots. The guide's procedure takes back
// that delete alone.
func TestUndo(t *testing.T) {
	t.Parallel()
	for _, store := range []string{"bolt", "wal"} {
		t.Run(store, func(t *testing.T) {
			d := newDeployment(t)
			d.hasSecret = true
			flags := "-store " + store + " -trailing-logs 10000000 -snapshot-threshold 5 -snapshot-interval 20ms"
			d.write("ops", "clone/deploy/kv.service", strings.Replace(readText(t, deployDir+"/kv.service"), "-store wal", flags, 1))
			d.deploy()
			change := func(method, path, body string) {
				d.await(method+" "+path, func() bool {
					code, _ := d.request(t.Context(), method, n1, path, body)
					return code == http.StatusNoContent
				})
			}
			var written []int
			write := func(count int) {
				for range count {
					written = append(written, len(written))
					change("PUT", fmt.Sprint("/kv/", len(written)-1), fmt.Sprint(len(written)-1))
				}
			}
			newestSnapshot := func() string {
				entries, _ := os.ReadDir(d.file(n1, "var/lib/kv/snapshots"))
				return fmt.Sprint(slices.DeleteFunc(entries, func(e os.DirEntry) bool { return strings.HasSuffix(e.Name(), ".tmp") }))
			}
			write(10)
			d.run("back_up_now")
			write(10)
			change("DELETE", "/keys?prefix=1", "")
			for range 3 {
				before := newestSnapshot()
				d.await("another snapshot", func() bool { write(5); return newestSnapshot() != before })
			}
			if d.has(n1, 1, "") || d.has(n1, 19, "") {
				t.Fatal("the delete has had no effect")
			}

			steps := procedure(t, "replay.md#undo-it")
			d.follow(steps[0])
			d.follow(procedure(t, "backups.md#fetch-a-nightly-backup")...)
			found := regexp.MustCompile(`(?m)^(\d+) \S+ delete-prefix "1"$`).FindStringSubmatch(d.run(steps[1].commands))
			if found == nil {
				t.Fatal("the replay does not show the delete")
			}
			write(5)
			steps[2].commands = strings.Replace(steps[2].commands, "5120", found[1], 1)
			d.follow(steps[2:]...)
			d.checkWrites(written, "the procedure")
			d.checkAgreement(firstServers)
		})
	}
}
