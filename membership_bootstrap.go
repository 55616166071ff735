package raft

import (
	"fmt"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/storage/logbase"
)

// This file writes a new cluster's first configuration, on a stopped or a running server, and reads
// the state in the stores of a stopped server.

// BootstrapCluster writes the first configuration into the empty stores of a server, before
// [NewRaft]. A cluster is bootstrapped only once. Either bootstrap one server and let it add the
// others, or bootstrap several servers with an identical configuration.
//
// If the stores are not empty, BootstrapCluster changes nothing and returns [ErrCantBootstrap]. A
// restarting server may ignore that error. BootstrapCluster does not check that this server is in
// the configuration.
//
// Never bootstrap a server again after it has lost its disk; prefer [JoinCluster]. An empty server
// without a join list votes although it has forgotten its log and its last vote, with these risks:
//
//   - It can elect a second leader for a term, if the first is away and the candidate has missed
//     that term. The states can then differ unnoticed, as with hashicorp/raft, and only
//     [Raft.CompareStates] finds that.
//   - The rules that protect a running server's writes don't see a voter that has restarted with a
//     part of the log, until a leader reaches it again. They take a server for absent if it answers
//     a quarter of a HeartbeatTimeout later than the others.
//   - A deposed leader that gets too few other answers within five seconds can count it, and then
//     acknowledge a write that is lost, or serve a stale read.
//   - With LeaseReads it has forgotten its promise not to vote, so keep it stopped for a
//     HeartbeatTimeout.
func BootstrapCluster(conf *Config, logs LogStore, stable StableStore, snaps SnapshotStore, trans Transport,
	configuration Configuration) error {
	if err := ValidateConfig(conf); err != nil {
		return err
	}
	entry, err := bootstrapEntry(conf, configuration, trans)
	if err != nil {
		return err
	}
	exists, err := HasExistingState(logs, stable, snaps)
	if err != nil {
		return fmt.Errorf("failed to check for existing state: %w", err)
	}
	if exists {
		return ErrCantBootstrap
	}
	if err := admitWithoutLeader(stable); err != nil {
		return err
	}
	// Write the term first, so that the log never has an entry of a later term than the stored one.
	if err := saveHardState(stable, hardState{term: entry.Term}); err != nil {
		return fmt.Errorf("failed to save current term: %w", err)
	}
	if err := logs.StoreLog(entry); err != nil {
		return fmt.Errorf("failed to append configuration entry to log: %w", err)
	}
	return nil
}

// bootstrapEntry validates a new cluster's configuration, and returns it as the log entry with
// index 1.
func bootstrapEntry(conf *Config, configuration Configuration, trans Transport) (*Log, error) {
	if err := checkNewConfiguration(configuration); err != nil {
		return nil, err
	}
	version := conf.ProtocolVersion
	if version == 2 {
		// Protocol version 2 writes the first configuration, and only that one, as a version 1 peer
		// list.
		version = 1
	}
	entry, err := configurationLog(configuration, version, trans)
	if err != nil {
		return nil, err
	}
	entry.Index, entry.Term = 1, bootstrapTerm
	return &entry, nil
}

// bootstrapTerm is the term of every cluster's first entry. No leader is elected in this term. A
// bootstrap writes the term and then the entry, so a server with this term and no log has crashed
// between the two writes.
const bootstrapTerm = 1

// HasExistingState reports whether the stores contain a term, a log entry or a snapshot from an
// earlier run. The term left by an interrupted bootstrap does not count, so that the bootstrap can
// be repeated.
func HasExistingState(logs LogStore, stable StableStore, snaps SnapshotStore) (bool, error) {
	term, err := keysOf(stable).Term()
	if err != nil {
		return false, fmt.Errorf("failed to read current term: %w", err)
	}
	if term > bootstrapTerm {
		return true, nil
	}
	return hasLog(logs, snaps)
}

// hasLog reports whether the stores contain any log entry or snapshot.
func hasLog(logs LogStore, snaps SnapshotStore) (bool, error) {
	last, err := logs.LastIndex()
	if err != nil {
		return false, fmt.Errorf("failed to get last log index: %w", err)
	}
	if last > 0 {
		return true, nil
	}
	list, err := listSnapshots(snaps)
	if err != nil {
		return false, fmt.Errorf("failed to list snapshots: %w", err)
	}
	return len(list) > 0, nil
}

// GetConfiguration returns the configuration that a node with these stores would start with. That
// is the latest configuration, committed or not, in the log or the newest usable snapshot. The
// result is the zero value if there is none. GetConfiguration does not modify the stores. fsm is
// not used and may be nil.
func GetConfiguration(conf *Config, fsm FSM, logs LogStore, stable StableStore, snaps SnapshotStore,
	trans Transport) (Configuration, error) {
	if err := ValidateConfig(conf); err != nil {
		return Configuration{}, err
	}
	search, err := searchStores(logbase.ToInspect, logs, stable, snaps)
	if err != nil {
		return Configuration{}, err
	}
	search.setFSM(conf, nil)
	try := search.opening(restoreNothing)
	if conf.NoSnapshotRestoreOnStart { // opening a snapshot may be expensive, or impossible
		try = func(listed *SnapshotMeta) (*SnapshotMeta, error) { return listed, nil }
	}
	own := *conf // copied, because Config.logger may set LogOutput
	meta, err := search.choose(own.logger(), try)
	if err != nil {
		return Configuration{}, err
	}
	h, err := readHistory(meta, search.logs, trans, own.logger())
	return h.configuration.config, err
}

// history records the last entries of a stopped server's snapshot and log, and the server's latest
// configuration.
type history struct {
	snapshot      entryID // the snapshot's last entry; zero if there is no snapshot
	last          entryID
	configuration configEntry // the latest configuration in the snapshot or the log
}

// readHistory reads from a stopped server's stores where its snapshot and log end, and its latest
// configuration. meta is its snapshot, or nil.
func readHistory(meta *SnapshotMeta, logs LogStore, trans Transport, logger hclog.Logger) (h history, err error) {
	if meta != nil {
		h.snapshot = entryID{meta.Index, meta.Term}
		h.configuration, err = snapshotConfiguration(meta, trans)
		if err != nil {
			return history{}, err
		}
	}
	h.last, err = readLog(logs, h.snapshot, logger, func(e *Log) error {
		c, ok, err := entryConfiguration(e, trans)
		if ok {
			h.configuration = configEntry{e.Index, c}
		}
		return err
	})
	if err != nil {
		return history{}, err
	}
	return h, nil
}

// readLog calls visit with every entry after base, in order, and returns the last one's index and
// term, or base if there is none. visit must not retain an entry. A missing entry is an error. A
// log that conflicts with base counts as empty (R10).
func readLog(logs LogStore, base entryID, logger hclog.Logger, visit func(*Log) error) (entryID, error) {
	lastIndex, err := logs.LastIndex()
	if err != nil {
		return entryID{}, fmt.Errorf("failed to find last log: %w", err)
	}
	if lastIndex <= base.index {
		return base, nil
	}
	at, err := storedTerm(logs, base.index)
	if err != nil {
		return entryID{}, err
	}
	next, err := storedTerm(logs, base.index+1)
	if err != nil && at == 0 { // otherwise the entry does not count, or is read again below
		return entryID{}, err
	}
	if logbase.JointAt(base.entry(), at, next) == logbase.Contradicts {
		logger.Warn("ignoring log that contradicts the snapshot", "snapshot", base.String(), "last-index", lastIndex)
		return base, nil
	}
	last := base
	err = readEntriesAfter(logs, base, lastIndex, func(e *Log) error {
		last = idOf(e)
		return visit(e)
	})
	if err != nil {
		return entryID{}, err
	}
	return last, nil
}

// bootstrapCall asks a running server without state to bootstrap a new cluster.
type bootstrapCall struct {
	configuration Configuration
	future        *future

	// admission is JoinCluster's record of the cluster's founders, to be stored. If it is nil, this
	// server is the only founder.
	admission *admission
}

// bootstrap makes a configuration the first entry of an empty log.
func (n *node) bootstrap(c *bootstrapCall) {
	if !c.configuration.isVoter(n.localID) {
		// Callers compare the error with ==, so only the log can have the details. A member stays
		// silent, because many services bootstrap at each start and ignore the result.
		if n.log.last.index == 0 {
			n.logger.Error("cannot bootstrap: the configuration must list this server's LocalID as a voter",
				"local-id", n.localID, "servers", fmt.Sprintf("%+v", c.configuration.Servers))
		}
		c.future.respond(ErrNotVoter)
		return
	}
	if err := checkNewConfiguration(c.configuration); err != nil {
		c.future.respond(withoutEffect(err))
		return
	}
	if n.hardState.term > bootstrapTerm || n.log.last.index > 0 {
		c.future.respond(ErrCantBootstrap)
		return
	}
	if err := n.checkWritable(); err != nil {
		c.future.respond(err)
		return
	}
	entry, err := bootstrapEntry(n.conf(), c.configuration, n.trans)
	if err != nil {
		c.future.respond(withoutEffect(err))
		return
	}
	n.become(Follower, bootstrapTerm, "")
	n.accept([]*Log{entry})
	if a := n.admission.Load(); a != nil {
		if c.admission == nil {
			c.admission = &admission{Number: a.Number, Servers: a.Servers, Founders: []uint64{a.Number}}
		}
		n.admit(c.admission, c.future.respond)
		n.group.campaignSoon(&n.election)
		return
	}
	n.writer.whenSynced(c.future.respond)
}
