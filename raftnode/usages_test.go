package raftnode

import (
	"crypto/x509"
	"encoding/asn1"
	"strings"
	"testing"
)

// checkUsages rejects a certificate that is valid only for TLS clients or only for TLS servers.
// With such a certificate, the cluster would elect no leader and give no clear reason.
func TestCheckUsages(t *testing.T) {
	for _, tt := range []struct {
		about string
		cert  x509.Certificate
		want  string
	}{
		{"none given", x509.Certificate{}, ""},
		{"both", x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}}, ""},
		{"any", x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}, ""},
		{"servers alone", x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}, "not for clients (clientAuth)"},
		{"clients alone", x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, "not for servers (serverAuth)"},
		{"something else", x509.Certificate{UnknownExtKeyUsage: []asn1.ObjectIdentifier{{1, 2, 3}}}, "is not for"},
	} {
		err := checkUsages(&tt.cert)
		if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%s: %v, want %q", tt.about, err, tt.want)
		}
	}
}
