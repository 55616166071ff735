package dial

import (
	"errors"
	"net"
	"os"
	"strings"
	"testing"
)

func TestExplainListen(t *testing.T) {
	for cause, isExplained := range map[error]bool{os.NewSyscallError("bind", notLocal): true, new(net.DNSError): true, os.ErrPermission: false} {
		err := ExplainListen(&net.OpError{Op: "listen", Err: cause}, "node.example:7000")
		if !errors.Is(err, cause) || strings.Contains(err.Error(), `Listen to one of this machine, such as ":7000"`) != isExplained {
			t.Errorf("%v has become %v", cause, err)
		}
	}
	if err := ExplainListen(nil, ""); err != nil {
		t.Error(err)
	}
}
