package manual

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hashicorp/raft/internal/testkit/certs"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file reads the manifests of examples/kv, and validates them against a Kubernetes API server.

// object has the fields of the manifest's objects that the tests act on.
type object struct {
	APIVersion string `yaml:"apiVersion"`
	Kind       string
	Metadata   struct{ Name string }
	Spec       struct {
		Selector map[string]any

		ClusterIP       string `yaml:"clusterIP"`
		PublishNotReady bool   `yaml:"publishNotReadyAddresses"`

		ServiceName string `yaml:"serviceName"`
		Replicas    int
		Policy      string `yaml:"podManagementPolicy"`
		Template    podTemplate

		MaxUnavailable int `yaml:"maxUnavailable"`

		JobTemplate struct{ Spec jobSpec } `yaml:"jobTemplate"`
	}

	text string
}

type jobSpec struct {
	Template podTemplate
}

type podTemplate struct {
	Metadata struct{ Labels map[string]string }
	Spec     struct {
		Containers []container
		Volumes    []struct {
			Name  string
			Claim struct {
				Name string `yaml:"claimName"`
			} `yaml:"persistentVolumeClaim"`
		}
	}
}

type container struct {
	Command []string
	Env     []struct {
		Name      string
		Value     string
		ValueFrom struct {
			FieldRef struct {
				FieldPath string `yaml:"fieldPath"`
			} `yaml:"fieldRef"`
		} `yaml:"valueFrom"`
	}
	Ports []struct {
		Name   string
		Number string `yaml:"containerPort"`
	}
	Mounts []struct {
		Name string
		Path string `yaml:"mountPath"`
	} `yaml:"volumeMounts"`
	Startup   probe `yaml:"startupProbe"`
	Liveness  probe `yaml:"livenessProbe"`
	Readiness probe `yaml:"readinessProbe"`
}

type probe struct {
	Get struct{ Path, Port string } `yaml:"httpGet"`
}

// selects reports whether the selector of a service or a disruption budget matches the pods of a
// template.
func (o *object) selects(t podTemplate) bool {
	labels := o.Spec.Selector
	if nested, ok := labels["matchLabels"].(map[string]any); ok {
		labels = nested
	}
	for name, value := range labels {
		if t.Metadata.Labels[name] != value {
			return false
		}
	}
	return len(labels) > 0
}

// readManifest returns the objects of a manifest by their kind.
func readManifest(t *testing.T, name string) map[string][]object {
	text, err := os.ReadFile(filepath.Join(defaultKV, "kubernetes", name))
	must(t, err)
	all := map[string][]object{}
	for document := range strings.SplitSeq(string(text), "\n---\n") {
		o := object{text: document}
		must(t, yaml.Unmarshal([]byte(document), &o))
		all[o.Kind] = append(all[o.Kind], o)
	}
	return all
}

// readJobs returns the jobs for operators by their names. As in docs/guides/kubernetes.md, the
// argument replaces the placeholder for a backup or a pod.
func readJobs(t *testing.T, argument string) map[string]object {
	files, err := filepath.Glob(filepath.Join(defaultKV, "kubernetes", "jobs", "*.yaml"))
	must(t, err)
	jobs := map[string]object{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		must(t, err)
		o := object{text: strings.NewReplacer("BACKUP", argument, "POD", argument).Replace(string(text))}
		must(t, yaml.Unmarshal([]byte(o.text), &o))
		name := strings.TrimSuffix(filepath.Base(file), ".yaml")
		if o.Metadata.Name != "kv-"+name {
			t.Errorf("%s has the job %s, but run_job waits for kv-%s", file, o.Metadata.Name, name)
		}
		jobs[name] = o
	}
	return jobs
}

// "kubectl delete -f kv.yaml" deletes every object of that file, and with a claim its data.
func TestBackupsOutlastTheManifest(t *testing.T) {
	manifest := readManifest(t, "kv.yaml")
	if claims := manifest["PersistentVolumeClaim"]; len(claims) > 0 {
		t.Errorf("kv.yaml has the claim %s", claims[0].Metadata.Name)
	}
	used := manifest["CronJob"][0].Spec.JobTemplate.Spec.Template.Spec.Volumes[0].Claim.Name
	if made := readManifest(t, "kv-backups.yaml")["PersistentVolumeClaim"][0].Metadata.Name; made != used {
		t.Errorf("kv-backups.yaml has the claim %s, but the nightly job uses %s", made, used)
	}
}

// The HTTP port is plain, so no job may use it, and the guide may send the token only within a pod.
func TestNoTokenOrBackupLeavesAPodInTheClear(t *testing.T) {
	for _, job := range slices.AppendSeq(readManifest(t, "kv.yaml")["CronJob"], maps.Values(readJobs(t, "kv-0"))) {
		if strings.Contains(job.text, "http://") {
			t.Errorf("the job %s uses plain HTTP", job.Metadata.Name)
		}
	}
	for line := range strings.Lines(readKubernetesGuide(t)) {
		if strings.Contains(line, " -token-file") && !strings.HasSuffix(line, " http://localhost:8000/raft/\n") {
			t.Errorf("this command may send the token over the network: %s", line)
		}
	}
}

// The API server must accept every object without a warning, even under the strictest Pod Security
// Standard.
func TestManifestIsValid(t *testing.T) {
	need.Tools(t, "etcd", "kube-apiserver")
	api := startAPIServer(t)
	const namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: kv, labels: {pod-security.kubernetes.io/warn: restricted}}}"
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := api.create("/api/v1/namespaces", namespace)
		if err == nil {
			break
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
	all := readManifest(t, "kv.yaml")
	maps.Copy(all, readManifest(t, "kv-backups.yaml"))
	all["Job"] = slices.Collect(maps.Values(readJobs(t, "kv-0")))
	for kind, objects := range all {
		for _, o := range objects {
			path := "/apis/" + o.APIVersion
			if o.APIVersion == "v1" {
				path = "/api/v1"
			}
			path += "/namespaces/kv/" + strings.ToLower(kind) + "s"
			if api.create(path, strings.Replace(o.text, "\nspec:", "\nspec:\n  misspelt: true", 1)) == nil {
				t.Errorf("%s %s: an unknown field is accepted", kind, o.Metadata.Name)
			}
			if err := api.create(path, o.text); err != nil {
				t.Errorf("%s %s: %v", kind, o.Metadata.Name, err)
			}
		}
	}
}

// apiServer is a Kubernetes API server that runs on its own, without the rest of a Kubernetes
// cluster.
type apiServer struct {
	url, token string
	client     *http.Client
}

func startAPIServer(t *testing.T) *apiServer {
	dir, token := t.TempDir(), rand.Text()
	write := func(name string, content []byte) string {
		must(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		return filepath.Join(dir, name)
	}
	start := func(name string, args ...string) {
		s := &child.Server{LogPath: filepath.Join(dir, name+".log")}
		must(t, s.Start(name, exec.Command(name, args...)))
		t.Cleanup(func() { must(t, s.Kill()) })
	}
	store, err1 := child.FreeAddr()
	peer, err2 := child.FreeAddr()
	api, err3 := child.FreeAddr()
	signer, err4 := rsa.GenerateKey(rand.Reader, 2048)
	authority, err5 := certs.NewAuthority("authority")
	must(t, errors.Join(err1, err2, err3, err4, err5))
	issued, err := authority.Issue("api")
	must(t, err)
	cert, key, err := certs.PEM(issued)
	must(t, err)
	host, port, _ := net.SplitHostPort(api)
	signerFile := write("signer.pem", pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(signer)}))
	start("etcd", "--data-dir="+filepath.Join(dir, "etcd"), "--listen-client-urls=http://"+store, "--advertise-client-urls=http://"+store,
		"--listen-peer-urls=http://"+peer, "--initial-advertise-peer-urls=http://"+peer, "--initial-cluster=default=http://"+peer)
	start("kube-apiserver", "--etcd-servers=http://"+store, "--bind-address="+host, "--advertise-address="+host, "--secure-port="+port,
		"--tls-cert-file="+write("api.crt", cert), "--tls-private-key-file="+write("api.key", key),
		"--token-auth-file="+write("tokens", []byte(token+",test,test,system:masters\n")),
		"--service-account-key-file="+signerFile, "--service-account-signing-key-file="+signerFile, "--service-account-issuer=test",
		"--service-cluster-ip-range=192.0.2.0/24", "--endpoint-reconciler-type=none")
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: certs.Pool(authority), ServerName: "api"}}
	return &apiServer{"https://" + api, token, &http.Client{Transport: transport, Timeout: time.Minute}}
}

// create posts an object to the API server. It returns an error if the server rejects the object or
// answers with a warning.
func (a *apiServer) create(path, text string) error {
	req, err := http.NewRequest(http.MethodPost, a.url+path+"?fieldValidation=Strict", strings.NewReader(text))
	if err != nil {
		return err
	}
	req.Header = http.Header{"Authorization": {"Bearer " + a.token}, "Content-Type": {"application/yaml"}}
	resp, err := a.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if warning := resp.Header.Get("Warning"); resp.StatusCode != http.StatusCreated || warning != "" {
		return errors.New(resp.Status + " " + warning + " " + string(body))
	}
	return err
}
