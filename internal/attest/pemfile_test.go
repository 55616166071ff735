package attest

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/certs"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newPair(t *testing.T) (cert, key string) {
	t.Helper()
	a, err := certs.NewAuthority("test")
	must(t, err)
	c, k, err := a.PEM()
	must(t, err)
	return string(c), string(k)
}

func read(t *testing.T, text string) *PEMFile {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(path, []byte(text), 0o600))
	f, err := ReadPEM(path)
	must(t, err)
	return f
}

func indent(text string) string { return "\t " + strings.ReplaceAll(text, "\n", "\n  ") + "\n" }

func TestCertificatesAreUsedHoweverTheyWereSaved(t *testing.T) {
	first, key := newPair(t)
	next, _ := newPair(t)
	for name, text := range map[string]string{
		"byte-order marks":   "\ufeff" + first + "\ufeff" + next,
		"indented":           indent(first) + indent(next),
		"CRLF":               strings.ReplaceAll(first+indent(next), "\n", "\r\n"),
		"no newline between": strings.TrimSpace(first) + "\ufeff" + next,
		"UTF-16 appended":    first + "\xff\xfe" + strings.Join(strings.Split(next, ""), "\x00") + "\x00",
		"UTF-16, unmarked":   strings.Join(strings.Split(first+next, ""), "\x00") + "\x00",
		"comments":           "subject=CN = test\n" + first + "# " + strings.ReplaceAll(next, "\n", "\n# ") + "\n" + next,
	} {
		f := read(t, text+"\n"+indent(key))
		pair, err := f.KeyPair()
		if len(f.Certificates) != 2 || len(f.Skipped) > 0 || err != nil || len(pair.Certificate) != 2 {
			t.Errorf("%s: %d certificates, %d in the chain, skipped %q, %v", name, len(f.Certificates), len(pair.Certificate), f.Skipped, err)
		}
	}
}

func TestUnusableCertificateIsNamedWithItsLine(t *testing.T) {
	good, key := newPair(t)
	other, _ := newPair(t)
	lines := strings.SplitAfter(other, "\n")
	for name, bad := range map[string]string{
		"a line is lost": lines[0] + strings.Join(lines[2:], ""),
		"not base64":     strings.Replace(other, "\n", "\n?", 1),
		"no END":         strings.Join(lines[:3], ""),
		"no BEGIN":       lines[len(lines)-2],
		"long dashes":    strings.ReplaceAll(other, "-----", "—–"),
		"one line":       strings.ReplaceAll(other, "\n", " ") + "\n",
		"another type":   strings.ReplaceAll(other, "CERTIFICATE", "TRUSTED CERTIFICATE"),
	} {
		f := read(t, "\n\n"+bad+good)
		if _, err := f.Pool(); err != nil || len(f.Certificates) != 1 || len(f.Skipped) != 1 || !strings.Contains(f.Skipped[0], "ca.pem, line 3: ") {
			t.Errorf("%s: %d certificates, skipped %q, %v", name, len(f.Certificates), f.Skipped, err)
		}
		if pair, err := read(t, good+bad+key).KeyPair(); err != nil || len(pair.Certificate) != 1 {
			t.Errorf("%s: %d certificates in the chain, %v", name, len(pair.Certificate), err)
		}
		if _, err := read(t, bad).Pool(); err == nil || !strings.Contains(err.Error(), "line 1: ") {
			t.Errorf("%s alone: %v", name, err)
		}
	}
}

// An operator has disabled an old key and its certificate by indenting them.
func TestIndentedPairDisplacesNoOther(t *testing.T) {
	oldCert, oldKey := newPair(t)
	cert, key := newPair(t)
	f := read(t, indent(oldCert+oldKey)+cert+key)
	if pair, err := f.KeyPair(); err != nil || !bytes.Equal(pair.Certificate[0], f.Certificates[1].Raw) {
		t.Errorf("the old certificate is used, or none: %v", err)
	}
}
