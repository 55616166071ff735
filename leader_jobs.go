package raft

import (
	"context"
)

// This file runs a service's job while this server leads, and gives the job its fencing token.

// RunAsLeader calls job in each leadership of this server, including the present one, once the FSM
// has applied all earlier entries. It proposes no command. It blocks until ctx is done or the server
// has stopped, waits for job to return, and returns ctx.Err() or [ErrRaftShutdown].
//
// The job's context ends with ctx and with the leadership, but not with a leadership transfer that
// fails. It also ends before the FSM restores a snapshot from [Raft.Restore] or
// [Raft.RestoreBackup], and job is called again after the restore or its rollback. The server does
// not wait for the job, but one call of RunAsLeader never runs it twice at a time. A job that returns
// by itself is not called again before the next leadership or restore.
//
// A leader that learns that its state has diverged ends the context too, and calls job again only
// once a comparison agrees; see [ComparableFSM].
//
// Let the job write by [Raft.Propose] with its context: a command of [Raft.Apply] may wait out a
// restore, and meet another state than the job has seen. A job that restores ends its own context.
//
// A deposed leader may not know it yet, so its job can overlap with its successor's. Send token with
// each request to another system, and let that system refuse a token below the highest that it has
// seen. The token is the index of a committed entry of this leadership, after its last restore, so
// every later leader and every successful restore has a higher one.
//
// A recovery, as by [RecoverCluster], reuses the indexes of lost entries, so tokens may go back.
// Afterwards, take a new backup and restore it, which continues above all old indexes, or reset the
// systems that remember tokens. The same holds for a cluster or group that is created anew;
// [Raft.Restore] says when one restore is not enough there. A service without commands and without
// a join list is created anew if lost disks leave it no majority, as one does in a cluster of two.
func (r *Raft) RunAsLeader(ctx context.Context, job func(ctx context.Context, token uint64)) error {
	r.hasJobs.Store(true)
	for ctx.Err() == nil {
		if r.isStopping() {
			return ErrRaftShutdown
		}
		r.jobPeriods.Run(ctx, r.stopping, func(ctx context.Context, token uint64) {
			// If the period has ended meanwhile, the entry at token may be another leader's.
			if r.WaitApplied(ctx, max(token, r.status().commit)) == nil && ctx.Err() == nil {
				job(ctx, token)
			}
		})
	}
	return ctx.Err()
}

// updateJobs begins or ends the period in which the jobs of RunAsLeader run. A period's token is the
// end of the log at its beginning. That entry is of this term, and a job waits until it is applied,
// which proves that it is committed.
func (n *node) updateJobs() {
	if n.leadership == nil || n.isRestoringUserSnapshot || n.isDiverged() {
		n.jobPeriods.End()
	} else {
		n.jobPeriods.Begin(n.log.last.index)
	}
}

// recordJobs stores that the service has jobs, if no command protects the log. A leader's request
// may arrive after the next start before the service has called RunAsLeader.
func (n *node) recordJobs() {
	if !n.log.hasCommands && !n.log.isEmpty() && n.hasJobs.Load() {
		m := n.historyGuard.persistent
		m.hasJobs = true
		n.historyGuard.setPersistent(m)
	}
}

// keepsTokens reports whether a log without commands must not give way to a member that has
// bootstrapped again, because its indexes are the tokens of jobs. That holds only for a
// voter, and ends when so many others refuse its cluster ID that no majority is left. The tokens
// have then gone back, and a server that stays out protects nothing.
func (n *node) keepsTokens() bool {
	c := n.campaign
	isOutvoted := c != nil && c.strangers+c.needed > len(n.configs.latest().config.voters())
	return n.historyGuard.persistent.hasJobs && n.isVoter() && !isOutvoted
}
