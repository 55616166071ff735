package raft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/hashicorp/raft/internal/storage/stablekeys"
)

// This file keeps commands away from servers whose state machines are too old to understand them.
//
// R42: Entries and snapshots always carry their sender's required version. They are sent only to a
// server that has announced at least that version. After a failed request, the server must announce
// it again. The receiver stores the required version before the data (R19). RequireVersion takes
// four steps:
//
//  1. Every member announces that it has the version, in a new round of heartbeats. A failure up to
//     here has no effect.
//  2. In another round, every member stores the version as its minimum. A server refuses to start
//     with a version below its minimum.
//  3. The leader stores the version as required. No member can be downgraded now, so every future
//     leader can find a majority that runs the version.
//  4. A no-op is committed. Every later leader has that entry, and therefore has also stored the
//     required version.
//
// The required version stays with the data, through recoveries, restores and backups. Only a server
// that has no data, and leaves its cluster for another, drops it (membership_merge.go).

// ErrOldVersion reports a server whose Config.Version is below the version that its cluster
// requires or is about to require. The errors of [Raft.RequireVersion], [NewRaft], [RecoverCluster]
// and the calls that add a server may match it.
var ErrOldVersion = errors.New("a server is older than the required version")

// versions holds a server's own version and the version that its cluster requires (R42). Only the
// main loop changes minimum, required and lacked.
type versions struct {
	minimum          atomic.Uint64 // the lowest Config.Version with which this server may start
	required         atomic.Uint64 // the version that receivers of entries must have; never above minimum
	unmetRequirement atomic.Uint64 // the version that the leader requires, if this server is too old for it

	// supported is the version to announce: Config.Version, or 0 if the StableStore cannot store
	// the minimum.
	supported uint64

	highestSucceeded atomic.Uint64 // the highest version for which RequireVersion has succeeded here
	requests         versionRequests
}

func encodeVersions(minimum, required uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, minimum), required)
}

// readVersions reads the stored minimum and required version. It fails if conf.Version is below the
// minimum.
func readVersions(s StableStore, conf *Config) (minimum, required uint64, err error) {
	value, _, err := keysOf(s).ReadAdded(stablekeys.RequiredVersion)
	switch {
	case err != nil:
		return 0, 0, fmt.Errorf("failed to load the required version: %w", err)
	case len(value) == 0:
		return 0, 0, nil
	case len(value) != 16:
		return 0, 0, fmt.Errorf("the required version in the StableStore is damaged: %x", value)
	}
	if minimum = binary.BigEndian.Uint64(value); conf.Version < minimum {
		return 0, 0, fmt.Errorf("%w: the files of %s need version %d, and Config.Version is %d: start a newer binary", ErrOldVersion, conf.LocalID, minimum, conf.Version)
	}
	return minimum, binary.BigEndian.Uint64(value[8:]), nil
}

// load reads, at startup, the lowest version that this server may run and the version that its
// cluster requires.
func (v *versions) load(e *environment) error {
	minimum, required, err := readVersions(e.stable, e.conf())
	if err != nil || e.conf().Version == 0 {
		return err
	}
	v.minimum.Store(minimum)
	v.required.Store(required)
	_, refusal, err := keysOf(e.stable).OpenAdded(stablekeys.RequiredVersion, encodeVersions(0, 0))
	if refusal != nil {
		e.logger.Warn("this server counts as version 0, because its StableStore cannot store a required version", "error", refusal)
	} else {
		v.supported = e.conf().Version
	}
	return err
}

// raise raises the minimum (the lowest version with which this server may start) and the required
// version, and queues a write of both. Neither argument may exceed this server's own version.
func (v *versions) raise(w *writer, minimum, required uint64) {
	required = max(required, v.required.Load())
	minimum = max(minimum, required, v.minimum.Load())
	if minimum > v.minimum.Load() || required > v.required.Load() {
		v.set(w, minimum, required)
	}
}

// drop forgets what the cluster that this server has left required.
func (v *versions) drop(w *writer) {
	v.highestSucceeded.Store(0)
	v.unmetRequirement.Store(0)
	if v.minimum.Load() > 0 {
		v.set(w, 0, 0)
	}
}

func (v *versions) set(w *writer, minimum, required uint64) {
	v.minimum.Store(minimum)
	v.required.Store(required)
	w.pending.version = &StableValue{Key: stablekeys.RequiredVersion, Bytes: encodeVersions(minimum, required)}
}

// storeFromLeader stores two versions from a leader's request: the proposed minimum and the
// required version (R42). It returns an error if this server is too old to receive entries.
func (v *versions) storeFromLeader(s *shared, w *writer, proposed, required uint64) error {
	if required > v.supported {
		err := errTooOld(s.localID, v.supported, required)
		if v.unmetRequirement.Swap(required) != required {
			s.logger.Error("this server gets no entries until it is upgraded", "error", err)
		}
		return err
	}
	// RequireVersion may have succeeded in another cluster, or before a recovery.
	if required < v.highestSucceeded.Load() {
		v.highestSucceeded.Store(required)
	}
	if proposed > v.supported {
		proposed = 0
	}
	v.raise(w, proposed, required)
	return nil
}

// explainWait adds a hint to the error of a call that has waited for the FSM, if this server is
// older than the cluster's required version. The hint says that the server gets no entries until it
// is upgraded.
func (v *versions) explainWait(self ServerID, err error) error {
	if required := v.unmetRequirement.Load(); err != nil && err != ErrRaftShutdown && required > 0 {
		return fmt.Errorf("%w: this server gets no entries until it is upgraded: %v", err, errTooOld(self, v.supported, required))
	}
	return err
}

func errTooOld(id ServerID, has, needs uint64) error {
	return fmt.Errorf("%w: %s has version %d, and needs %d", ErrOldVersion, id, has, needs)
}

// RequireVersion permanently makes version the lowest Config.Version allowed in the cluster. Call
// it before proposing a command that older binaries cannot apply. From then on no older server
// joins or gets entries, and [NewRaft] refuses to start a member with an older binary.
// RequireVersion works on every server, and waits while there is no leader. After one success,
// repeated calls return at once.
//
// Unless the version is already required, every member must respond. If a member is silent or too
// old, the error names that member and matches [ErrOldVersion]. The error also matches
// [ErrNoEffect] if no server can have stored the version yet. A server that has stored the version
// can no longer be downgraded. hashicorp/raft and earlier releases of this library count as version
// 0, and ignore a stored version when they start.
//
// A refusal is prompt however many callers ask, so a caller can fall back to an older command. A
// silent member has one ElectionTimeout to answer, and at least a second. While the calls continue,
// each further attempt waits only 100 ms and a few round trips.
func (r *Raft) RequireVersion(ctx context.Context, version uint64) error {
	if version == 0 || r.shared != nil && version <= r.versions.highestSucceeded.Load() {
		return nil
	}
	if r.shared == nil {
		return errNotStarted
	}
	if version > r.versions.supported {
		return withoutEffect(errTooOld(r.localID, r.versions.supported, version))
	}
	switch err := r.shareVersionRequest(ctx, version); {
	case err == nil || version <= r.versions.highestSucceeded.Load():
		return nil
	case version <= r.versions.minimum.Load():
		return withEffect(err)
	default:
		return err
	}
}

func (v *versions) noteSucceeded(version uint64) {
	for old := v.highestSucceeded.Load(); old < version && !v.highestSucceeded.CompareAndSwap(old, version); {
		old = v.highestSucceeded.Load()
	}
}

// requireAsLeader executes RequireVersion on the leader. The main loop makes all members store the
// version (steps 1 to 3 of R42), and then this function commits a no-op (step 4).
func (r *Raft) requireAsLeader(ctx context.Context, version uint64) error {
	if version <= r.versions.highestSucceeded.Load() {
		return nil
	}
	c := &versionCall{ctx: ctx, version: version, result: make(chan error, 1)}
	r.submit(c, c.respond)
	var err error
	select {
	case err = <-c.result:
	case <-ctx.Done():
		return ctx.Err()
	}
	// A single server skips the no-op, because an extra entry could keep that server from merging
	// into another cluster (R24).
	if err == nil && len(r.status().latest.config.Servers) > 1 {
		if _, err = r.appendNoop(ctx, nil); err != nil {
			return fmt.Errorf("%w: %v", errNotCommitted, err)
		}
	}
	if err == nil {
		r.versions.noteSucceeded(version)
	}
	return err
}

// errNotCommitted reports that this server has stored the required version, but no leader has
// committed it yet (step 4 of R42).
var errNotCommitted = errors.New("the required version is stored, but not committed")

// announcedVersion is the version in a peer's last heartbeat response. A failed request to the peer
// invalidates the version, because the peer may restart with a different binary.
type announcedVersion struct {
	number  uint64
	isKnown bool
}

var unannounced announcedVersion

// checkJoinerVersion asks a server that is about to be added for its version, and returns the
// answer for [versions.checkStillJoins]. If the cluster has a required version, the check fails for
// a server that is too old or does not answer. If the transport lacks WithForwarding, the leader
// cannot ask. An old server is then added, but gets no entries.
func (s *shared) checkJoinerVersion(ctx context.Context, id ServerID, address ServerAddress) (shown uint64, err error) {
	minimum, st := s.versions.minimum.Load(), s.status()
	if s.forwarder == nil {
		return math.MaxUint64, nil
	}
	if _, isMember := st.latest.config.find(id); minimum == 0 || isMember || st.state != Leader {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*s.config.Load().answerTimeout())
	defer cancel()
	switch joiner, err := askStatus(ctx, s.trans, s.localID, id, address); {
	case err != nil:
		return 0, notAdded(id, fmt.Errorf("%w (%d), or has not reported its version: %v", ErrOldVersion, minimum, err))
	case joiner.Version < minimum:
		return 0, notAdded(id, errTooOld(id, joiner.Version, minimum))
	default:
		return joiner.Version, nil
	}
}

// checkStillJoins returns an error if the cluster began to require a higher version while a call to
// add the server was waiting. The argument shown is the result of checkJoinerVersion.
func (v *versions) checkStillJoins(id ServerID, shown uint64, latest Configuration) error {
	if _, isMember := latest.find(id); isMember || shown >= v.minimum.Load() {
		return nil
	}
	return notAdded(id, fmt.Errorf("%w (%d), or the required version was raised while this call was waiting: repeat the call", ErrOldVersion, v.minimum.Load()))
}
