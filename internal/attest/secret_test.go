package attest

import (
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

const testSecret = "000102030405060708090a0b0c0d0e0f"

// Servers of different releases must derive the same authority. The values were computed with
// openssl, from the description in docs/internals/formats.md.
func TestDerivationOfASecret(t *testing.T) {
	key, _ := hex.DecodeString("40fab2e3217ad9659831e09a377d477018507ec1a3c8f7aa4589502b82a2ecab")
	for _, text := range []string{testSecret, strings.ToUpper(testSecret), "\uFEFF" + testSecret + " \r\n\r\n"} {
		secrets, err := ParseSecrets(text)
		if err != nil || len(secrets) != 1 {
			t.Fatalf("%q gives %d secrets: %v", text, len(secrets), err)
		}
		leaf := secrets[0].Certificate.Leaf
		if !ed25519.Verify(key, leaf.RawTBSCertificate, leaf.Signature) || leaf.Issuer.String() != "CN=raft secret" {
			t.Errorf("%q: the certificate is of another authority, %s", text, leaf.Issuer)
		}
		if got := secrets[0].Protocol; got != "raft-secret-65b68ff7488a9f3f" {
			t.Errorf("%q: the protocol is %s", text, got)
		}
	}
}

func TestMalformedSecrets(t *testing.T) {
	for _, text := range []string{"", "\n", "\uFEFF", testSecret[1:], "${RAFT_SECRET}", "correct-horse-battery-staple-and-more"} {
		if _, err := ParseSecrets(text); err != errMalformed {
			t.Errorf("%q: %v", text, err)
		}
	}
	for _, text := range []string{testSecret + "f", "\uFEFF" + testSecret + "\r\n\n\uFEFF" + testSecret} {
		if _, err := ParseSecrets(text); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestErrorNamesTheWrappingOfASecret(t *testing.T) {
	for text, want := range map[string]string{
		`"S"`: "quotes", "'S'\n": "quotes", "KEY=S": "KEY=", `export KEY="S"`: "KEY=, and quotes", "# ours\nS": "a comment",
		"S # ours": "a comment", "0xS": "0x", "S,S": "comma", `S\nS`: "backslash", "S\nabc": "other characters",
		"\xff\xfe" + strings.Repeat("a\x00", 32): "UTF-16",
	} {
		_, err := ParseSecrets(strings.ReplaceAll(text, "S", testSecret))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), MakeSecret) || len(SecretsIn(err.Error())) > 0 {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

// Package tls reads its policy when a process starts.
func TestSecretUnderATLSPolicy(t *testing.T) {
	const variable = "ATTEST_TEST_POLICY"
	if os.Getenv(variable) != "" {
		_, err := ParseSecrets(testSecret)
		fmt.Println("result:", err)
		return
	}
	for policy, want := range map[string]error{"tlsauth=no256ecc": errBanned, "tlsauth=pq": errBanned, "tlskex=pq": nil, "fips140=on": nil} {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), variable+"=1", "GODEBUG="+policy, "GORACE=atexit_sleep_ms=0")
		if output, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(output), fmt.Sprintln("result:", want)) {
			t.Errorf("%s: got %s (%v), want %v", policy, output, err, want)
		}
	}
}
