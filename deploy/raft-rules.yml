# These are the alert rules for Prometheus. docs/monitoring.md says how to load them.
groups:
  - name: raft
    rules:
      - alert: RaftNoLeader
        expr: >
          count by (job) (up{job=~"raft.*"}) unless max by (job) (raft_is_leader) == 1
          unless max by (job) (raft_groups_leaderless) == 0
        for: 1s
      - alert: RaftServerDown
        expr: up{job=~"raft.*"} == 0
        for: 1s
      - alert: RaftServerUnreachable # from the leader, even if Prometheus reaches it
        expr: min by (job, member) (raft_member_reachable) == 0
        for: 1s
      - alert: RaftDiskSlow
        expr: >
          raft_write_time_seconds > 0.1 or raft_write_age_seconds > 0.1
          or (raft_last_write_seconds > 0.1 and raft_write_age_seconds > 0)
        for: 2s
      - alert: RaftDiskFillingUp
        expr: raft_disk_low == 1
        for: 10s
      - alert: RaftDiskFull
        expr: raft_disk_full == 1
      - alert: RaftStoreFailed
        expr: raft_store_failed == 1
      - alert: RaftFileDamaged # do not restart this server
        expr: raft_condition{condition="file_damaged"} == 1
      - alert: RaftSnapshotTooLarge # give this server more disk space
        expr: raft_condition{condition="snapshot_too_large"} == 1
        for: 10s
      - alert: RaftSnapshotLoop # raise TrailingLogs
        expr: raft_member_condition{condition="snapshot_loop"} == 1
        for: 10s
      - alert: RaftLastCopy # do not empty this server
        expr: raft_disputed_index > 0
      - alert: RaftDiverged # keep a copy of this server's files
        expr: raft_fsm_diverged == 1
      - alert: RaftStatesDiffer # also without a majority
        expr: max by (job) (raft_fsm_states_differ) == 1
      - alert: RaftNotCompared # only for a ComparableFSM
        expr: max by (job) (raft_fsm_not_compared) > 0
        for: 3h
      - alert: RaftServerTooOld
        expr: raft_fsm_too_old == 1
      - alert: RaftCertificateExpires
        expr: raft_certificate_seconds_left < 14 * 86400
      - alert: RaftCertificateFailed # do not restart this server
        expr: raft_certificate_failed == 1
      - alert: RaftGroupsAtRisk # delete this rule if groups have fewer than three voters on purpose
        expr: sum by (job) (raft_groups_at_risk) > 0
        for: 15m
      - alert: RaftGroupsStopped # delete this rule if the service opens groups on demand
        expr: raft_groups_stopped > 0
        for: 15m
      - alert: RaftCondition # those without a rule above
        expr: >
          raft_condition{condition=~"down|removed|no_leader|no_majority|cannot_forward|slow_network|stranger"} == 1
          or raft_condition{condition=~"fsm_hangs|snapshots_fail|log_unreadable|limited_store|certificate_refused"} == 1
          or raft_condition{condition=~"disk_damaged|sheds_connections"} == 1
          or raft_member_condition{condition=~"no_entries|too_old|other_cluster|cannot_forward|certificate_refused|voters_differ"} == 1
        for: 10s
      - alert: RaftConditionLasts # these usually end by themselves
        expr: >
          raft_condition{condition=~"replaying|fsm_lags|staging|lost_log|not_compared|misconfigured|voters_differ"} == 1
          or raft_member_condition{condition=~"catching_up|lost_log"} == 1
        for: 15m
