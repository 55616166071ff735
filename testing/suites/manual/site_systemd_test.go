package manual

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// systemd does the work of systemd on all machines of a deployment. Its units have names of the
// form MACHINE/UNIT.
type systemd struct {
	d      *deployment
	server *httptest.Server // serves /MACHINE/VERB/UNIT, and the /metrics of node_exporter

	mu        sync.Mutex
	processes map[string]*child.Server

	enabled      sync.Map // the keys are units
	activeTimers sync.Map // the keys are units
	backupFailed sync.Map // from the backup's unit to the gauge of its failure

	reboots sync.WaitGroup
}

// packagedUnits stand in for those of Debian's packages.
var packagedUnits = map[string]string{
	"prometheus.service": "ExecStart=prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/var/lib/prometheus " +
		"--web.listen-address=localhost:9090 --log.level=warn",
	"prometheus-alertmanager.service": "EnvironmentFile=/etc/default/prometheus-alertmanager\n" +
		"ExecStart=prometheus-alertmanager --config.file=/etc/prometheus/alertmanager.yml --storage.path=/var/lib/alertmanager $ARGS",
}

func newSystemd(d *deployment) *systemd {
	s, mux := &systemd{d: d, processes: map[string]*child.Server{}}, http.NewServeMux()
	mux.HandleFunc("/{machine}/{verb}/{unit}", func(w http.ResponseWriter, r *http.Request) {
		if err := s.systemctl(r.PathValue("verb"), r.PathValue("machine")+"/"+r.PathValue("unit"), r.URL.RawQuery == "--now"); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	mux.HandleFunc("/{machine}/show/kv", func(w http.ResponseWriter, r *http.Request) {
		pid := 0
		if p := s.process(r.PathValue("machine") + "/kv").Current(); p != nil {
			pid = p.Pid()
		}
		fmt.Fprintln(w, pid)
	})
	mux.HandleFunc("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		if failed, ok := s.backupFailed.Load("backups/kv-backup"); ok && s.isEnabled("backups/prometheus-node-exporter") {
			fmt.Fprintln(w, `node_systemd_unit_state{name="kv-backup.service",state="failed",type="oneshot"}`, failed)
		}
	})
	s.server = httptest.NewServer(mux)
	d.t.Cleanup(func() {
		s.server.Close()
		s.reboots.Wait()
		for unit, p := range s.processes {
			if err := p.Kill(); err != nil || d.t.Failed() && p.LogSize() > 0 {
				log, _ := p.LogSince(max(0, p.LogSize()-4000))
				d.t.Errorf("%s: %v\n%s", unit, err, log)
			}
		}
	})
	return s
}

func (s *systemd) isEnabled(unit string) bool {
	_, ok := s.enabled.Load(unit)
	return ok
}

func (s *systemd) process(unit string) *child.Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.processes[unit] == nil {
		s.processes[unit] = &child.Server{LogPath: s.d.file("", strings.ReplaceAll(unit, "/", "-")+".log")}
	}
	return s.processes[unit]
}

// systemctl carries out a verb. The argument now stands for the flag --now.
func (s *systemd) systemctl(verb, unit string, now bool) error {
	switch verb {
	case "daemon-reload":
		return nil
	case "start":
		return s.start(unit)
	case "stop":
		return s.stop(unit)
	case "restart":
		return errors.Join(s.stop(unit), s.start(unit))
	case "reload":
		return s.process(unit).Signal(syscall.SIGHUP)
	case "reboot":
		s.reboots.Go(func() { s.reboot(path.Dir(unit)) })
		return nil
	case "enable":
		if s.enabled.Store(unit, true); now {
			return s.start(unit)
		}
		return nil
	case "disable":
		if s.enabled.Delete(unit); now {
			return s.stop(unit)
		}
		return nil
	}
	return fmt.Errorf("the test has no stand-in for systemctl %s", verb)
}

// reboot stops a machine's server, gives the machine a new boot ID, and starts the server if it is
// enabled.
func (s *systemd) reboot(machine string) {
	unit := machine + "/kv"
	err := errors.Join(s.stop(unit), os.WriteFile(s.d.file(machine, "boot_id"), []byte(rand.Text()), 0o644))
	if err == nil && s.isEnabled(unit) {
		err = s.start(unit)
	}
	if err != nil {
		s.d.t.Errorf("the reboot of %s: %v", machine, err)
	}
}

func (s *systemd) stop(unit string) error {
	s.activeTimers.Delete(unit)
	if p := s.process(unit); p.Current() != nil {
		return p.Stop(syscall.SIGTERM, 0)
	}
	return nil
}

func (s *systemd) start(unit string) error {
	machine, name := path.Dir(unit), path.Base(unit)
	if strings.HasSuffix(name, ".timer") {
		s.activeTimers.Store(unit, true)
		_, err := s.readSettings(machine, "etc/systemd/system/"+name)
		return err
	}
	if s.process(unit).Current() != nil {
		return nil
	}
	settings, err := s.readSettings(machine, "etc/systemd/system/"+name+".service")
	if err != nil {
		return err
	}
	var variables map[string]string
	if file := settings["EnvironmentFile"]; file != "" {
		if variables, err = s.readSettings(machine, file); err != nil {
			return err
		}
	}
	var args, env []string
	for word := range strings.FieldsSeq(settings["ExecStart"]) {
		value := os.Expand(word, func(name string) string { return variables[name] })
		if strings.Contains(word, "${") {
			args = append(args, value)
		} else {
			args = append(args, strings.Fields(value)...)
		}
	}
	for name, value := range variables {
		env = append(env, name+"="+value)
	}
	if err := os.MkdirAll(s.d.file(machine, "var/lib/"+settings["StateDirectory"]), 0o700); err != nil {
		return err
	}
	switch name {
	case "kv-backup":
		if out, err := s.d.command(s.d.t.Context(), machine, env, args...).CombinedOutput(); err != nil {
			s.backupFailed.Store(unit, 1)
			return fmt.Errorf("%w: %s", err, out)
		}
		s.backupFailed.Store(unit, 0)
		return nil
	case "kv":
		args = append(args, "-stop-on-eof")
	case "prometheus-alertmanager":
		if !slices.Contains(args, "--cluster.listen-address=") || !slices.Contains(args, s.d.local.Replace("--web.listen-address=localhost:9093")) {
			return fmt.Errorf("%q would gossip, or listen beyond loopback", args)
		}
	}
	return s.process(unit).Start(unit, s.d.command(context.Background(), machine, env, args...))
}

// readSettings returns the lines NAME=VALUE of a unit or an environment file.
func (s *systemd) readSettings(machine, file string) (map[string]string, error) {
	text, err := os.ReadFile(s.d.file(machine, file))
	settings := map[string]string{}
	for line := range strings.Lines(strings.ReplaceAll(string(text), "\\\n", "")) {
		if name, value, ok := strings.Cut(line, "="); ok && !strings.HasPrefix(name, "#") {
			settings[name] = strings.Trim(value, "\"\n")
		}
	}
	return settings, err
}
