package health_test

import (
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft/internal/testkit/healthlab"
	"github.com/hashicorp/raft/internal/testkit/need"
)

var variations = flag.Int("variations", 10, "how many variations TestProcedures plays")

// The manual's procedures are safe at every moment, end, and get no advice that would do harm.
func TestProcedures(t *testing.T) {
	need.Slow(t)
	for seed := range *variations {
		p := healthlab.Procedures[seed%len(healthlab.Procedures)]
		t.Run(fmt.Sprint(p.Name, " ", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var logger *slog.Logger
				if *showLogs {
					logger = slog.New(slog.NewTextHandler(t.Output(), nil))
				}
				if err := p.Rehearse(rand.New(rand.NewPCG(uint64(seed), 2)), logger); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
