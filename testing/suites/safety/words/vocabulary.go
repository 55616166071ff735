package words

import "slices"

// A Kind is a class of words.
type Kind int

// These are the kinds.
const (
	Trait Kind = iota // a property of the cluster, the service or the whole history
	Act               // something that an operator does
	Fault             // something that is wrong for a time
	Crash             // the end of a process at a call of a store or the FSM
)

// A Word is an entry of the vocabulary.
type Word struct {
	Name    string
	Kind    Kind
	Roles   string // the roles that a step may have
	Meaning string

	share      float64  // of the generated histories that have the trait
	needs      []string // the history must have one of these traits
	excludes   []string // the history must have none of these traits
	needsPeers bool     // the step is pointless in a cluster of one
}

// Form shows how the word is written.
func (w Word) Form() string {
	roles := ":[" + w.Roles + "]"
	return w.Name + [...]string{Trait: "", Act: roles, Fault: roles + ":SECONDS", Crash: roles + ":MOMENT"}[w.Kind]
}

func trait(name string, share float64, meaning string) Word {
	return Word{Name: name, Kind: Trait, Meaning: meaning, share: share}
}

func act(name, roles, meaning string) Word {
	return Word{Name: name, Kind: Act, Roles: roles, Meaning: meaning}
}

func fault(name, roles, meaning string) Word {
	return Word{Name: name, Kind: Fault, Roles: roles, Meaning: meaning}
}

// CrashPrefix and the name of a call make the word for a crash at that call.
const CrashPrefix = "crash-"

func crash(call, method string) Word {
	return Word{Name: CrashPrefix + call, Kind: Crash, Roles: "LFS", Meaning: "the process dies at " + method}
}

func (w Word) with(traits ...string) Word { w.needs = traits; return w }
func (w Word) amongPeers() Word           { w.needsPeers = true; return w }

func (w Word) without(traits ...string) Word {
	w.excludes = slices.Concat(w.excludes, traits)
	return w
}

// onOwnParts marks a word that needs the service's own stores or transport, which a host lacks.
func (w Word) onOwnParts() Word { return w.without("host") }

// older returns the trait for an older library. The adapter for such a library has only the API of
// hashicorp/raft, and wraps neither its transport nor its FileSnapshotStore.
func older(name, library string) Word {
	return trait(name, 0, "upgrade and downgrade concern "+library).without(olderLibraries...).
		without(addedAPI...).without("wrapsink", "wrapnet", "plainnet")
}

// These traits name the older library of an upgrade.
const (
	Hashicorp = "hashicorp"
	Release   = "release"
)

var (
	olderLibraries = []string{Hashicorp, Release}
	addedAPI       = []string{"node", "host"}
	customStores   = []string{"wrapsink", "merging", "live"}
)

// Vocabulary lists all words.
var Vocabulary = []Word{
	trait("node", 0, "the service uses raftnode with a Join list, and Propose and ReadIndex on every server").without("host"),
	trait("host", 0, "like node, for a group on hosts of raftgroups"),
	trait("leases", .4, "LeaseReads is set").with(addedAPI...),
	trait("idle", .2, "the cluster has no commands until the steps are over").without("old", "large"),
	trait("old", .45, "the cluster has had several terms and snapshots"),
	trait("grown", .35, "the first server has worked alone, and then added the others"),
	trait("large", .25, "the log begins with 600 KB of commands"),
	trait("longlog", .3, "snapshots and compaction have their defaults, and do not come every 30 entries"),
	trait("ondemand", .25, "only the operator asks for snapshots, and they leave two entries in the log").without("longlog"),
	trait("noprevote", .2, "PreVoteDisabled is set"),
	trait("barrier", .4, "a leader serves after a Barrier; after ErrLeadershipLost it waits for NotifyCh").without(addedAPI...),
	trait("retries", .3, "clients repeat a failed write for five seconds"),
	trait("reader", .25, "clients write once in a term, and reads wait for the FSM to reach CommitIndex").without(addedAPI...),
	trait("deferclose", .4, "Persist closes its sink even if it fails"),
	trait("ondisk", .35, "the state outlasts a restart, and NoSnapshotRestoreOnStart is set"),
	trait("wrapsink", .25, "the snapshot store and its sinks are wrapped").without(customStores...).onOwnParts(),
	trait("merging", .25, "like rqlite's, the snapshot store lists one snapshot, merges and renames").without(customStores...).onOwnParts(),
	trait("live", .25, "like Vault's, the snapshot store lists the state on disk").without(customStores...).onOwnParts(),
	trait("cache", .3, "the log store is behind a LogCache").onOwnParts(),
	trait("monotonic", .3, "the log store is a MonotonicLogStore").onOwnParts(),
	trait("fewkeys", .15, "the stable store refuses all keys but those of hashicorp/raft").without(addedAPI...),
	trait("wrapnet", .25, "the transport is wrapped, which hides its added methods").without(addedAPI...),
	trait("plainnet", .15, "the transport drops all added fields, and has no pipeline").without(addedAPI...).without("wrapnet"),
	trait("bindaddr", .2, "servers advertise addresses such as [::]:7000").without(addedAPI...),
	trait("proxy", .3, "a proxy accepts and closes the connections to a server that it can't reach"),
	trait("far", .3, "a round trip takes 60 ms, and not 4 ms"),
	trait("narrow", .25, "a link carries 64 KB/s"),
	trait("hasty", .3, "a step begins a second after the previous one"),
	trait("durable", .5, "the state is a DurableFSM").with(addedAPI...).without("ondisk", "live"),
	trait("sized", .3, "the state is large, and bytes decide about snapshots, as in raftnode but with lower limits").
		without(customStores...).without("longlog", "ondemand").onOwnParts(),
	trait("relocated", .4, "a survivor gets a new address for its recovery, and so do all servers if all are recovered").onOwnParts(),
	older(Hashicorp, "hashicorp/raft v1.7.3"),
	older(Release, "the last release"),
	trait("brief", 0, "the last check is left out"),
	trait("steady", 0, "an election during the steps breaks a promise"),

	act("restart", "LFSAE", "the servers shut down, and start"),
	act("kill", "LFSA", "the processes die, and start"),
	act("upgrade", "LFSAE", "the servers restart with this library; if no downgrade came before, all have begun with the older one").with(olderLibraries...),
	act("downgrade", "LFSAE", "the servers restart with the older library").with(olderLibraries...),
	act("wipe", "LFSOE", "the servers start on new disks, without a bootstrap").amongPeers(),
	act("wipeboot", "LFSRE", "the servers are bootstrapped on new disks with the right list").amongPeers().without(addedAPI...),
	act("wipeshort", "LFS", "the server gets a new disk, and a list that lacks one member").amongPeers(),
	act("wipealone", "LFS", "the server gets a new disk, and lists only itself").amongPeers(),
	act("remove", "LFSO", "RemoveServer; the server goes on running").amongPeers(),
	act("demote", "LFS", "DemoteVoter").amongPeers(),
	act("add", "S", "AddVoter"),
	act("rejoin", "LFS", "the server is removed, restarted and added").amongPeers(),
	act("replace", "LFS", "the server is removed, and added with a new disk").amongPeers(),
	act("swap", "LFSE", "a new voter is added, and the server is removed"),
	act("move", "LFS", "the server restarts at another address, and is added with it"),
	act("drift", "LFSE", "the server restarts at another address, and nobody tells the leader").without("bindaddr", "plainnet", "wrapnet"),
	act("grow", "L", "a new server starts, and is added as a voter"),
	act("grownonvoter", "L", "a new server starts, and is added as a non-voter").without(addedAPI...),
	act("growearly", "L", "a new server is added as a voter, and then starts"),
	act("growlone", "L", "a new server leads alone, restarts, and is added as a voter"),
	act("transfer", "LFSE", "the leadership is handed to the server, or away from it").amongPeers(),
	act("snapshot", "LSA", "Snapshot"),
	act("restore", "L", "Restore"),
	act("recover", "FSRA", "RecoverCluster with the list of all members").onOwnParts(),
	act("recoveralone", "FS", "the server is recovered alone by mistake, while the others run").amongPeers().onOwnParts(),
	act("survive", "LFS", "all stop; the server is recovered alone, and adds the others with new disks").onOwnParts(),
	act("survivekeep", "LFS", "like survive, but the others keep their disks").amongPeers().onOwnParts(),
	act("outlive", "LF", "all stop; the others bootstrap on new disks, and get no write; the server is recovered with the list of all").
		amongPeers().without(addedAPI...),
	act("outlivealone", "LF", "like outlive, but each of the others lists only itself, and is down during the recovery").
		amongPeers().without(addedAPI...),

	fault("down", "LFSO", "the process is dead"),
	fault("cut", "LFS", "all packets from and to the server are lost").amongPeers(),
	fault("mute", "LFS", "the connections that the server opens carry nothing").amongPeers(),
	fault("deaf", "LFS", "the connections that the server accepts carry nothing").amongPeers(),
	fault("link", "F", "all packets between the server and the leader are lost").amongPeers(),
	fault("distant", "LFS", "a round trip to the server takes 200 ms more").amongPeers(),
	fault("mtu", "LFS", "large packets from and to the server are lost").amongPeers(),
	fault("hangup", "LFS", "a proxy closes all connections from and to the server").amongPeers(),
	fault("reject", "LFS", "new connections to the server are refused").amongPeers(),
	fault("full", "LFSOA", "the log store has no space").onOwnParts(),
	fault("lowdisk", "LFSA", "the disk reports little free space").with("sized"),
	fault("slowdisk", "LFSA", "a write to the log takes 0.7 s, and Persist 5 s").onOwnParts(),
	fault("hungdisk", "LFSOA", "writes to the stores hang").onOwnParts(),
	fault("busy", "LFS", "List and Open of the snapshot store fail").with(customStores...),
	fault("badsink", "LFSA", "a snapshot is requested, and writes to the snapshot store fail").with(customStores...),
	fault("fullsink", "LFSA", "a snapshot is requested, and the snapshot store has no space").with(customStores...),
	fault("nopersist", "LFSA", "a snapshot is requested, and each Persist fails half way"),
	fault("norestore", "LFS", "each Restore of the FSM fails"),
	fault("slowfsm", "LFSA", "Apply of the FSM takes 0.7 s, and Restore 15 s"),
	fault("blockfsm", "LFSA", "Apply and Restore of the FSM hang"),
	fault("rush", "LF", "the server gets 200 more writes a second"),

	crash("store", "StoreLogs").onOwnParts(),
	crash("delete", "DeleteRange").onOwnParts(),
	crash("get", "GetLog").onOwnParts(),
	crash("set", "a write to the StableStore").onOwnParts(),
	crash("create", "SnapshotStore.Create").with(customStores...),
	crash("write", "SnapshotSink.Write").with(customStores...),
	crash("close", "SnapshotSink.Close or Cancel").with(customStores...),
	crash("list", "SnapshotStore.List").with(customStores...),
	crash("open", "SnapshotStore.Open").with(customStores...),
	crash("apply", "FSM.Apply"),
	crash("snapshot", "FSM.Snapshot"),
	crash("persist", "FSMSnapshot.Persist or Release"),
	crash("restore", "FSM.Restore"),
}

var byName = func() map[string]Word {
	m := map[string]Word{}
	for _, w := range Vocabulary {
		m[w.Name] = w
	}
	return m
}()
