package manual

import (
	"slices"
	"testing"

	"rsc.io/ordered"

	"github.com/hashicorp/raft/raftstate"
)

func jobKey(tenant string, id int64) string { return string(ordered.Encode(tenant, id)) }

func jobsOf(tenant string) raftstate.Range[string] {
	return raftstate.Prefix(string(ordered.Encode(tenant)))
}

// The keys of leases-and-watches.md keep tenants apart, and order a tenant's jobs by number.
func TestKeysWithSeveralParts(t *testing.T) {
	var jobs raftstate.Map[string, int64]
	tenants, ids := []string{"", "a", "a\x00", "a\xff", "ab"}, []int64{-1, 2, 10, 1 << 62}
	for _, tenant := range tenants {
		for _, id := range ids {
			jobs.Set(jobKey(tenant, id), id)
		}
	}
	for _, tenant := range tenants {
		var got []int64
		for _, id := range jobs.In(jobsOf(tenant)) {
			got = append(got, id)
		}
		if !slices.Equal(got, ids) {
			t.Errorf("the tenant %q has the jobs %v, want %v", tenant, got, ids)
		}
	}
}
