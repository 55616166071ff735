package conformance

import (
	"testing"

	"github.com/hashicorp/raft/internal/testkit/leaks"
)

func TestMain(m *testing.M) { leaks.Main(m) }
