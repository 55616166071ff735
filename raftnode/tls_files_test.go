package raftnode

import (
	"errors"
	"os"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/certs"
)

func TestRelativeTLSFilesOutlastAChangeOfTheWorkingDirectory(t *testing.T) {
	files := TLSFiles("n1.pem", "ca.pem") // a program may do this before it enters its directory
	t.Chdir(t.TempDir())
	authority, err := certs.NewAuthority("cluster")
	check(t, err)
	issued, err := authority.Issue("n1")
	check(t, err)
	cert, key, err := certs.PEM(issued)
	check(t, err)
	ca, _, err := authority.PEM()
	check(t, errors.Join(err, os.WriteFile("n1.pem", append(cert, key...), 0o600), os.WriteFile("ca.pem", ca, 0o600)))
	for range 2 {
		_, err := files.Config()
		check(t, err)
		t.Chdir(t.TempDir())
	}
}
