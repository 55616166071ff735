//go:build batchtest

package rafttest

import "github.com/hashicorp/raft"

// ApplyBatch applies several entries in order and returns a result for each; see
// [raft.BatchingFSM]. The result of a command is the same as with Apply, and the result of a
// configuration entry is nil.
func (m *MockFSM) ApplyBatch(logs []*raft.Log) []any {
	m.Lock()
	defer m.Unlock()
	results := make([]any, len(logs))
	for i, log := range logs {
		if log.Type == raft.LogConfiguration {
			m.storeConfiguration(raft.DecodeConfiguration(log.Data))
			continue
		}
		results[i] = m.apply(log)
	}
	return results
}
