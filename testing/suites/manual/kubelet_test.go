package manual

import (
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// This file simulates Kubernetes for the manifest of examples/kv. A pod is a process with its
// own loopback address. The simulation covers the rules that decide whether a cluster comes
// up: the order of starts, name resolution, and a new address at each start.

type kubernetes struct {
	t        *testing.T
	dir      string
	set      object
	services []object
	pods     []*pod
	ports    map[string]string // the real port for each port of the manifest, by name and by number
	free     []netip.Addr      // the addresses for the next pods
	names    *nameServer
	client   *http.Client
}

type pod struct {
	child.Server
	name    string
	ip      netip.Addr // invalid while the pod is down
	isReady bool
}

func newKubernetes(t *testing.T, manifest map[string][]object) *kubernetes {
	k := &kubernetes{
		t: t, dir: t.TempDir(), set: manifest["StatefulSet"][0], services: manifest["Service"], ports: map[string]string{}, names: newNameServer(t),
		client: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: recovery},
	}
	k.build(defaultKV, "kv")
	k.build(filepath.Join("..", "..", "..", "cmd", "raftctl"), "raftctl")
	script, err := filepath.Abs(filepath.Join(deployDir, "kv-backup"))
	must(t, err)
	must(t, os.Symlink(script, filepath.Join(k.dir, "kv-backup")))
	secret := fmt.Sprintf("%x", rand.Text())
	for file, content := range map[string]string{"credentials/token": rand.Text(), "credentials/secret": secret, "raftctl/secret": secret} {
		must(t, os.WriteFile(filepath.Join(k.volume("", filepath.Dir(file)), filepath.Base(file)), []byte(content), 0o600))
	}
	for _, port := range k.container().Ports {
		// Keeps programs that listen on all addresses from taking this port.
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		t.Cleanup(func() { l.Close() })
		_, k.ports[port.Name], _ = net.SplitHostPort(l.Addr().String())
		k.ports[port.Number] = k.ports[port.Name]
	}
	for i := range 100 {
		k.free = append(k.free, netip.AddrFrom4([4]byte{127, 0, 77, byte(i + 1)}))
	}
	for i := range k.set.Spec.Replicas {
		p := &pod{name: fmt.Sprint(k.set.Metadata.Name, "-", i)}
		p.LogPath = filepath.Join(k.dir, p.name+".log")
		k.pods = append(k.pods, p)
		t.Cleanup(func() {
			if err := p.Kill(); err != nil || t.Failed() {
				log, _ := p.LogSince(0)
				t.Errorf("%s: %v\n%s", p.name, err, log)
			}
		})
	}
	return k
}

func (k *kubernetes) container() container { return k.set.Spec.Template.Spec.Containers[0] }

// build compiles one of the programs in the container image, and adds testdata/resolver.go to the
// program's source.
func (k *kubernetes) build(source, name string) {
	overlay, err := program.Overlay(k.dir, map[string]string{filepath.Join(source, "resolver.go"): filepath.Join("testdata", "resolver.go")})
	must(k.t, err)
	_, err = program.Build(k.t.Context(), source, filepath.Join(k.dir, name), false, overlay)
	must(k.t, err)
}

// volume returns the directory of a volume. Each pod of the StatefulSet has its own volume for
// data.
func (k *kubernetes) volume(pod, name string) string {
	if name == "data" {
		name += "-" + pod
	}
	dir := filepath.Join(k.dir, "volumes", name)
	must(k.t, os.MkdirAll(filepath.Join(dir, "lost+found"), 0o700))
	return dir
}

// command returns a container's command, adapted to the simulation. It expands the environment
// variables, and replaces the manifest's volume paths and ports with local ones.
func (k *kubernetes) command(c container, p *pod) *exec.Cmd {
	var pairs []string
	for _, env := range c.Env {
		if env.ValueFrom.FieldRef.FieldPath == "metadata.name" {
			pairs = append(pairs, "$("+env.Name+")", p.name)
		}
	}
	for _, m := range c.Mounts {
		pairs = append(pairs, m.Path, k.volume(p.name, m.Name))
	}
	for number, port := range k.ports {
		pairs = append(pairs, "=:"+number, "="+p.ip.String()+":"+port, "localhost:"+number, p.ip.String()+":"+port, ":"+number, ":"+port)
	}
	var args []string
	for _, env := range c.Env {
		if env.Value != "" {
			args = append(args, env.Name+"="+env.Value)
		}
	}
	args = append(args, c.Command...)
	for i := range args {
		args[i] = strings.NewReplacer(pairs...).Replace(args[i])
	}
	// env looks up the program in the PATH that the next line sets.
	cmd := exec.Command("env", args...)
	cmd.Env = []string{"PATH=" + k.dir + ":" + os.Getenv("PATH"), "NAME_SERVER=" + k.names.LocalAddr().String()}
	return cmd
}

// start starts a pod at the next free address.
func (k *kubernetes) start(p *pod) {
	p.ip, k.free = k.free[0], k.free[1:]
	cmd := k.command(k.container(), p)
	cmd.Args = append(cmd.Args, "-stop-on-eof")
	must(k.t, p.Start(p.name, cmd))
}

// gone removes a pod from all services after its process has ended.
func (k *kubernetes) gone(p *pod) {
	p.ip, p.isReady = netip.Addr{}, false
	k.publish()
}

// publish updates the name server. A headless service gets a DNS name for each pod. The name of any
// other service resolves to one ready pod.
func (k *kubernetes) publish() {
	names := map[string]netip.Addr{}
	for _, s := range k.services {
		for _, p := range k.pods {
			switch {
			case !s.selects(k.set.Spec.Template), !p.ip.IsValid(), !p.isReady && !s.Spec.PublishNotReady:
			case s.Spec.ClusterIP != "None":
				names[s.Metadata.Name] = p.ip
			case s.Metadata.Name == k.set.Spec.ServiceName:
				names[p.name+"."+s.Metadata.Name] = p.ip
			}
		}
	}
	k.names.set(names)
}

// request sends a request to a pod's port. The status is 0 if there is no answer.
func (k *kubernetes) request(p *pod, port, method, path, body string) (status int, answer string) {
	req, err := http.NewRequest(method, "http://"+p.ip.String()+":"+k.ports[port]+path, strings.NewReader(body))
	must(k.t, err)
	resp, err := k.client.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func (k *kubernetes) passes(p *pod, pr probe) bool {
	status, _ := k.request(p, pr.Get.Port, http.MethodGet, pr.Get.Path, "")
	return status == http.StatusOK
}

// await repeats a check until it holds, and fails the test if a process ends by itself.
func (k *kubernetes) await(what string, holds func() bool) {
	k.t.Helper()
	for deadline := time.Now().Add(2 * recovery); !holds(); time.Sleep(10 * time.Millisecond) {
		for _, p := range k.pods {
			must(k.t, p.CheckAlive())
		}
		if time.Now().After(deadline) {
			k.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// reconcile starts the missing pods in the order that the StatefulSet's policy allows, and probes
// them until all are ready. It calls onReady for each pod before clients can reach that pod.
func (k *kubernetes) reconcile(onReady func(*pod)) {
	k.t.Helper()
	k.await("all pods are ready", func() bool {
		allReady := true
		for _, p := range k.pods {
			if !p.ip.IsValid() && (allReady || k.set.Spec.Policy == "Parallel") {
				k.start(p)
			}
			wasReady := p.isReady
			if p.isReady = p.ip.IsValid() && k.passes(p, k.container().Readiness); p.isReady && !wasReady {
				onReady(p)
			}
			allReady = allReady && p.isReady
		}
		k.publish()
		return allReady
	})
}

// nameServer answers queries for IPv4 addresses.
type nameServer struct {
	net.PacketConn
	mu    sync.Mutex
	names map[string]netip.Addr
}

func newNameServer(t *testing.T) *nameServer {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	s := &nameServer{PacketConn: conn}
	go func() {
		query := make([]byte, 1500)
		for {
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			_, _ = conn.WriteTo(s.answer(query[:n]), from) // after an error the resolver retries
		}
	}()
	return s
}

func (s *nameServer) set(names map[string]netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.names = names
}

// answer returns the response to a query with one question, in the format of RFC 1035.
func (s *nameServer) answer(query []byte) []byte {
	const header, typeA, noSuchName = 12, 1, 3
	var labels []string
	end := header
	for ; query[end] > 0; end += 1 + int(query[end]) {
		labels = append(labels, string(query[end+1:][:query[end]]))
	}
	s.mu.Lock()
	ip, exists := s.names[strings.Join(labels, ".")]
	s.mu.Unlock()
	resp := slices.Concat(query[:2], []byte{0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[header:end+5])
	switch {
	case !exists:
		resp[3] |= noSuchName
	case query[end+2] == typeA:
		resp[7] = 1 // one answer, which points to the name in the question
		resp = slices.Concat(resp, []byte{0xc0, header, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4}, ip.AsSlice())
	}
	return resp
}
