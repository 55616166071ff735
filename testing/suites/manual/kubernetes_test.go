package manual

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/hashicorp/raft/internal/testkit/certs"
	"github.com/hashicorp/raft/internal/testkit/excerpt"
)

// The Kubernetes manifest of examples/kv bootstraps a cluster. That cluster must keep every write
// when its pods are rolled out, drained or all killed, and when a volume is lost. Its jobs must
// restore a backup, and recover it from a lost majority.
func TestKubernetes(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	manifest := readManifest(t, "kv.yaml")
	k, written := newKubernetes(t, manifest), 0
	write := func(p *pod) {
		written++
		k.await("a write succeeds", func() bool {
			status, _ := k.request(p, "http", http.MethodPut, fmt.Sprint("/kv/", written), "value")
			return status == http.StatusNoContent
		})
	}
	hasAllWrites := func(p *pod) {
		for i := 1; i <= written; i++ {
			if status, answer := k.request(p, "http", http.MethodGet, fmt.Sprint("/kv/", i, "?consistency=stale"), ""); status != http.StatusOK {
				t.Fatalf("%s is ready without write %d of %d: %d %s", p.name, i, written, status, answer)
			}
		}
	}
	kill := func(p *pod) {
		must(t, p.Kill())
		k.gone(p)
	}

	t.Log("the cluster is founded")
	k.reconcile(hasAllWrites)
	write(k.pods[0])
	runFromGuide(k, "raftctl status http://kv-0")
	runFromGuide(k, "raftctl status -restart kv-2")

	t.Log("a rollout replaces each pod")
	for i, p := range slices.Backward(k.pods) {
		must(t, p.Stop(syscall.SIGTERM, 0))
		k.gone(p)
		write(k.pods[(i+1)%len(k.pods)])
		k.reconcile(hasAllWrites)
	}

	t.Log("a drain takes as many pods as the budget allows")
	budget := manifest["PodDisruptionBudget"][0]
	if !budget.selects(k.set.Spec.Template) || budget.Spec.MaxUnavailable == 0 {
		t.Fatal("the budget does not cover the pods, or allows no drain")
	}
	for _, p := range k.pods[1:][:budget.Spec.MaxUnavailable] {
		kill(p)
	}
	write(k.pods[0])

	t.Log("a pod without a majority is alive, and not ready")
	for _, p := range k.pods[1:] {
		kill(p)
	}
	if c, p := k.container(), k.pods[0]; k.passes(p, c.Readiness) || !k.passes(p, c.Liveness) || !k.passes(p, c.Startup) {
		t.Fatal("a probe has the wrong result")
	}
	k.reconcile(hasAllWrites)

	t.Log("all pods die, and each comes back at the address of another")
	var used []netip.Addr
	for _, p := range k.pods {
		used = append(used, p.ip)
		kill(p)
	}
	k.free = slices.Concat(used[1:], used[:1], k.free)
	k.reconcile(hasAllWrites)
	write(k.pods[1])

	t.Log("the first pod loses its volume")
	kill(k.pods[0])
	must(t, os.RemoveAll(k.volume(k.pods[0].name, "data")))
	k.reconcile(func(p *pod) {
		hasAllWrites(p)
		if _, answer := k.request(p, "http", http.MethodGet, "/status", ""); p == k.pods[0] && strings.Contains(answer, "Staging") {
			t.Fatalf("the budget counts %s before it has its vote: %s", p.name, answer)
		}
	})
	write(k.pods[0])

	t.Log("the scheduled backup runs")
	checkBackupJob(k, manifest["CronJob"][0].Spec.JobTemplate.Spec, "secret", fmt.Appendf(nil, "%x", rand.Text()))

	t.Log("the jobs restore that backup")
	write(k.pods[0])
	hasLastWrite := func() (has bool) {
		k.await("a read succeeds", func() bool {
			status, _ := k.request(k.pods[0], "http", http.MethodGet, fmt.Sprint("/kv/", written), "")
			has = status == http.StatusOK
			return has || status == http.StatusNotFound
		})
		return has
	}
	backup := regexp.MustCompile(`kv-\S+\.snap`).FindString(runJob(k, "list-backups", "", ".snap"))
	if runJob(k, "restore-dry-run", backup, "nothing was changed yet"); !hasLastWrite() {
		t.Fatal("the dry run has restored the backup")
	}
	if runJob(k, "restore", backup, "The backup is restored"); hasLastWrite() {
		t.Fatal("the restore has kept a later write")
	}
	written--

	t.Log("the jobs recover the second pod, and the others start empty")
	write(k.pods[1])
	for _, p := range k.pods {
		kill(p)
	}
	must(t, os.RemoveAll(k.volume("kv-2", "data")))
	runJob(k, "recover-dry-run", "kv-1", "Nothing was changed yet")
	runJob(k, "recover", "kv-1", "kv-1 will be the only member")
	runJob(k, "set-aside", "kv-0", "old-")
	runJob(k, "set-aside", "kv-2", "lost+found")
	k.reconcile(func(*pod) {})
	write(k.pods[0])
	for _, p := range k.pods {
		k.await(p.name+" has the last write", func() bool {
			status, _ := k.request(p, "http", http.MethodGet, fmt.Sprint("/kv/", written), "")
			return status == http.StatusOK
		})
		hasAllWrites(p)
	}
}

// runJob runs a job like the function run_job of docs/guides/kubernetes.md, and returns the job's
// log. The log must have the text that the procedure waits for.
func runJob(k *kubernetes, name, argument, want string) string {
	k.t.Helper()
	job, exists := readJobs(k.t, argument)[name]
	if !exists || slices.ContainsFunc(k.services, func(s object) bool { return s.selects(job.Spec.Template) }) {
		k.t.Fatalf("the job %s does not exist, or a service leads to its pod", name)
	}
	spec, owner := job.Spec.Template.Spec, new(pod)
	for _, v := range spec.Volumes {
		if v.Name == "data" {
			owner.name = strings.TrimPrefix(v.Claim.Name, "data-")
		}
	}
	log, err := k.command(spec.Containers[0], owner).CombinedOutput()
	if !strings.Contains(string(log), want) || (err != nil) != (name == "restore-dry-run") {
		k.t.Fatalf("%s: %v, want %q in the log:\n%s", name, err, want, log)
	}
	k.t.Logf("%s:\n%s", name, log)
	must(k.t, stepOfGuide(k.t, "run_job "+name+" ").Check(string(log)))
	return string(log)
}

func readKubernetesGuide(t *testing.T) string {
	guide, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "guides", "kubernetes.md"))
	must(t, err)
	return string(guide)
}

// stepOfGuide returns the first step of the guide whose command contains a text.
func stepOfGuide(t *testing.T, text string) excerpt.Step {
	t.Helper()
	for _, step := range excerpt.Steps(readKubernetesGuide(t)) {
		if strings.Contains(strings.ReplaceAll(step.Command, "\n", " "), text) {
			return step
		}
	}
	t.Fatalf("the guide has no command with %q", text)
	return excerpt.Step{}
}

// runFromGuide runs the guide's raftctl command that begins with a text in the first pod, until it
// succeeds with the output that the guide shows.
func runFromGuide(k *kubernetes, text string) {
	k.t.Helper()
	step, c := stepOfGuide(k.t, text), k.container()
	c.Command = strings.Fields(regexp.MustCompile(regexp.QuoteMeta(text) + `[^;&\n]*`).FindString(step.Command))
	var failure error
	defer func() {
		if failure != nil {
			k.t.Error(failure)
		}
	}()
	k.await(text+" prints what the guide shows", func() bool {
		output, err := k.command(c, k.pods[0]).CombinedOutput()
		failure = errors.Join(err, step.Check(string(output)))
		return failure == nil
	})
}

// The guide's steps change from the secret to one certificate that all pods share, and to another
// for the nightly job. Its commands then add and remove a server, for which the certificate is
// renewed without a restart.
func TestKubernetesScalesWithASharedCertificate(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	manifest := readManifest(t, "kv.yaml")
	k := newKubernetes(t, manifest)
	k.reconcile(func(*pod) {})
	rollOut := func() {
		for _, p := range k.pods {
			runFromGuide(k, "raftctl status http://kv-0")
			must(t, p.Stop(syscall.SIGTERM, 0))
			k.gone(p)
			k.reconcile(func(*pod) {})
		}
	}
	var additions container
	_, lines, _ := strings.Cut(readKubernetesGuide(t), "```yaml\n   command:")
	lines, _, _ = strings.Cut(lines, "```")
	must(t, yaml.Unmarshal([]byte("   command:"+lines), &additions))
	c := &k.set.Spec.Template.Spec.Containers[0]
	// The longer paths come first, because the path of the credentials is a prefix of them.
	c.Command, c.Mounts = append(c.Command, additions.Command...), append(additions.Mounts, c.Mounts...)

	authority, err := certs.NewAuthority("kv")
	must(t, err)
	ca, _, err := authority.PEM()
	must(t, errors.Join(err, os.WriteFile(filepath.Join(k.volume("", "ca"), "ca.crt"), ca, 0o600)))
	combined := func(by *certs.Authority, names ...string) []byte {
		issued, err := by.Issue(names...)
		must(t, err)
		cert, key, err := certs.PEM(issued)
		must(t, err)
		return append(key, cert...)
	}
	issue := func(names ...string) {
		file := filepath.Join(k.volume("", "tls"), "tls-combined.pem")
		must(t, errors.Join(os.WriteFile(file+".new", combined(authority, names...), 0o600), os.Rename(file+".new", file)))
	}
	issue("kv-0", "kv-1", "kv-2")
	rollOut()
	c.Command = slices.DeleteFunc(c.Command, func(arg string) bool { return strings.HasPrefix(arg, "-secret-file=") })
	rollOut()
	runFromGuide(k, "raftctl status http://kv-0")

	job := manifest["CronJob"][0].Spec.JobTemplate.Spec
	_, lines, _ = strings.Cut(readKubernetesGuide(t), "```yaml\n   env:")
	lines, _, _ = strings.Cut(lines, "```")
	must(t, yaml.Unmarshal([]byte("   env:"+lines), &job.Template.Spec.Containers[0]))
	stranger, err := certs.NewAuthority("stranger")
	must(t, err)
	must(t, os.WriteFile(filepath.Join(k.volume("", "raftctl"), "ca.crt"), ca, 0o600))
	must(t, os.WriteFile(filepath.Join(k.volume("", "raftctl"), "tls-combined.pem"), combined(authority, "kv-jobs"), 0o600))
	checkBackupJob(k, job, "tls-combined.pem", combined(stranger, "kv-jobs"))

	issue("kv-0", "kv-1", "kv-2", "kv-3")
	c.Command[slices.IndexFunc(c.Command, func(arg string) bool { return strings.HasPrefix(arg, "-join=") })] += ",kv-3.kv-peers:7000"
	added := &pod{name: "kv-3"}
	added.LogPath, k.pods = filepath.Join(k.dir, "kv-3.log"), append(k.pods, added)
	t.Cleanup(func() { must(t, added.Kill()) })
	k.reconcile(func(*pod) {})
	runFromGuide(k, "raftctl add")
	runFromGuide(k, "raftctl remove")
	must(t, added.Kill())
	k.gone(added)
	runFromGuide(k, "raftctl status http://kv-0")
}

// A job that has failed never gets the condition Complete, so a wait for it would last for hours,
// and the log would not be printed.
func TestGuideStopsWaitingForAJobThatHasFailed(t *testing.T) {
	if wait := regexp.MustCompile(`(?i)kubectl wait .*condition=complete.*`).FindString(readKubernetesGuide(t)); wait != "" {
		t.Errorf("this command ends only if the job succeeds: %s", wait)
	}
}

// An operator must read a dry run before the real one, so a block of docs/guides/kubernetes.md runs
// at most one job, and a job with -yes runs no other command.
func TestJobsStopAfterADryRun(t *testing.T) {
	jobs, call := readJobs(t, "kv-0"), regexp.MustCompile(`run_job (\S+)`)
	for _, block := range regexp.MustCompile("(?s)```sh.*?```").FindAllString(readKubernetesGuide(t), -1) {
		calls := call.FindAllStringSubmatch(block, -1)
		if len(calls) > 1 || len(calls) == 1 && jobs[calls[0][1]].Kind != "Job" {
			t.Errorf("this block runs several jobs, or an unknown one:\n%s", block)
		}
	}
	for name, job := range jobs {
		containers := job.Spec.Template.Spec.Containers
		if strings.Contains(job.text, "-yes") && (strings.HasSuffix(name, "dry-run") || len(containers) > 1 || containers[0].Command[0] != "raftctl") {
			t.Errorf("the job %s has -yes, and is a dry run or has further commands", name)
		}
	}
}

// checkBackupJob runs the backup job twice. With wrong credentials in the file of that name it must
// fail. With the right ones it must succeed, although the first pod is down.
func checkBackupJob(k *kubernetes, spec jobSpec, name string, wrong []byte) {
	t, job := k.t, spec.Template
	if slices.ContainsFunc(k.services, func(s object) bool { return s.selects(job) }) {
		t.Error("a service leads to the pod of the backup")
	}
	run := func(c container) error {
		out, err := k.command(c, new(pod)).CombinedOutput()
		t.Logf("%s: %v\n%s", c.Command[0], err, out)
		if err == nil && c.Command[0] == "kv-backup" {
			must(t, stepOfGuide(t, "--from=cronjob/kv-backup").Check(string(out)))
		}
		return err
	}
	backups := func() []string {
		names, err := filepath.Glob(filepath.Join(k.volume("", "backups"), "*.*"))
		must(t, err)
		return names
	}
	file := filepath.Join(k.volume("", "raftctl"), name)
	right, err := os.ReadFile(file)
	must(t, err)

	must(t, os.WriteFile(file, wrong, 0o600))
	if run(job.Spec.Containers[0]) == nil || len(backups()) > 0 {
		t.Fatalf("the job has succeeded with wrong credentials, or has left %q", backups())
	}
	must(t, os.WriteFile(file, right, 0o600))
	must(t, k.pods[0].Stop(syscall.SIGTERM, 0))
	k.gone(k.pods[0])
	k.await("the job succeeds", func() bool { return run(job.Spec.Containers[0]) == nil })
	k.reconcile(func(*pod) {})
	made := backups()
	if len(made) != 1 {
		t.Fatalf("the job has left %q", made)
	}
	must(t, run(container{Command: []string{"raftctl", "inspect", made[0]}}))
}
