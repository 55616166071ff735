package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft/examples/ledger/internal/fleet"
)

// A deployment is a temporary directory with the ledger's binary and the data of six hosts.
type deployment struct {
	dir, operatorToken string
	hosts              []*host
}

// A host is one process of the ledger, with its addresses. process is nil unless it runs.
type host struct {
	id, zone, raftAddress, httpAddress string
	process                            *exec.Cmd
}

// newDeployment builds the ledger in a temporary directory, and chooses the ports of six hosts. It
// starts none.
func newDeployment() (*deployment, error) {
	dir, err := os.MkdirTemp("", "ledger-demo-")
	if err != nil {
		return nil, err
	}
	d := &deployment{dir: dir, operatorToken: rand.Text()}
	buildInfo, _ := debug.ReadBuildInfo()
	if output, err := exec.Command("go", "build", "-o", d.binaryPath(), path.Dir(buildInfo.Path)).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("building the service: %w\n%s", err, output)
	}
	// The ports are below the ephemeral range, so that no outgoing connection takes one.
	var freeAddresses []string
	// The first port depends on the process ID, so that concurrent demos rarely collide.
	for port := 20000 + os.Getpid()%500*20; len(freeAddresses) < 12; port++ {
		if l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			freeAddresses = append(freeAddresses, l.Addr().String())
			l.Close()
		} else if port > 32000 {
			return nil, err
		}
	}
	for i := range 6 {
		d.hosts = append(d.hosts, &host{id: fmt.Sprint("h", i+1), zone: string("abc"[i%3]), raftAddress: freeAddresses[2*i], httpAddress: freeAddresses[2*i+1]})
	}
	return d, os.WriteFile(filepath.Join(dir, "token"), []byte(d.operatorToken), 0o600)
}

func (d *deployment) binaryPath() string { return filepath.Join(d.dir, "ledger.exe") } // Windows needs the suffix.

// startHosts runs a process of the ledger for each of the hosts, with its log in a file. The first
// three hosts are the seeds, through which all find each other.
func (d *deployment) startHosts(hosts ...*host) error {
	for _, h := range hosts {
		output, err := os.Create(filepath.Join(d.dir, h.id+".log"))
		if err != nil {
			return err
		}
		p := exec.Command(d.binaryPath(), "-id", h.id, "-zone", h.zone, "-dir", h.id, "-raft", h.raftAddress, "-http", h.httpAddress,
			"-shards", fmt.Sprint(*shardsFlag), "-silence", silenceFlag.String(), "-dead-after", (5 * *silenceFlag).String(),
			d.hosts[0].raftAddress, d.hosts[1].raftAddress, d.hosts[2].raftAddress)
		p.Dir, p.Stderr = d.dir, output
		if err := errors.Join(p.Start(), output.Close()); err != nil {
			return err
		}
		h.process = p
	}
	return nil
}

// initFleet bootstraps the fleet's Raft groups with the operator's call /fleet/init, which it
// repeats for up to 30 seconds while the hosts start.
func (d *deployment) initFleet(ctx context.Context) error {
	for began := time.Now(); ; {
		_, err := sendRequest(ctx, "POST", d.hosts[0].url()+"/fleet/init", d.operatorToken)
		if err == nil || time.Since(began) > 30*time.Second || !sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

func (d *deployment) fetchReport(ctx context.Context) (*fleet.Report, error) {
	text, err := sendRequest(ctx, "GET", d.hosts[0].url()+"/fleet/report", "")
	if err != nil {
		return nil, err
	}
	r := new(fleet.Report)
	return r, json.Unmarshal([]byte(text), r)
}

func (h *host) url() string { return "http://" + h.httpAddress }

func (h *host) kill() {
	if h.process != nil {
		_ = h.process.Process.Kill() // The process may have ended.
		_ = h.process.Wait()
		h.process = nil
	}
}

// cpuTime returns the CPU time that the host's process has used. It returns 0 unless the host runs,
// on Linux.
func (h *host) cpuTime() (sum time.Duration) {
	if h.process == nil {
		return 0
	}
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", h.process.Process.Pid))
	if fields := strings.Fields(string(stat)); len(fields) > 14 {
		for _, field := range fields[13:15] { // These are utime and stime, in hundredths of a second.
			ticks, _ := strconv.Atoi(field)
			sum += time.Duration(ticks) * 10 * time.Millisecond
		}
	}
	return sum
}

// sendRequest makes an HTTP request, with the bearer token unless that is empty, and follows
// redirects. It returns the body of the response, and an error unless the status is 200.
func sendRequest(ctx context.Context, method, url, token string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return "", err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s: %s: %s", method, url, resp.Status, body)
	}
	return strings.TrimSpace(string(body)), err
}
