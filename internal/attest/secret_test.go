package attest

import (
	"crypto/ed25519"
	"encoding/hex"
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
	for _, text := range []string{
		"", "\n", testSecret[1:], "0x" + testSecret, `"` + testSecret + `"`, "# ours\n" + testSecret, testSecret + "\nabc",
		"${RAFT_SECRET}", "correct-horse-battery-staple-and-more",
	} {
		if _, err := ParseSecrets(text); err != errMalformed {
			t.Errorf("%q: %v", text, err)
		}
	}
	if _, err := ParseSecrets(testSecret + "f"); err != nil {
		t.Errorf("33 digits: %v", err)
	}
}
