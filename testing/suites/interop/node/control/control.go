// Package control is what a node and the driver say to each other: JSON over
// HTTP on a loopback address. It knows no Raft library, so the driver builds
// without any.
package control

// Paths of a node's control interface. Parameters are in the query, except that
// the body of Apply, Propose and Restore is a command.
const (
	Apply    = "/apply"    // POST, Result
	Propose  = "/propose"  // POST, Result; like Apply on any server, if its library has that
	Barrier  = "/barrier"  // POST, Result
	Verify   = "/verify"   // POST, Result
	Member   = "/member"   // POST op, id, addr; Result
	Transfer = "/transfer" // POST id, addr; Result
	Snapshot = "/snapshot" // POST, Result
	Restore  = "/restore"  // POST cut; Result; a new snapshot of the node's own as a user's, with the body as a further command
	Cut      = "/cut"      // POST cut; Result; the addresses that a node with -cuttable can't reach from now on
	Require  = "/require"  // POST, Result; RequireVersion with the node's own, if its library has that
	Compare  = "/compare"  // POST, Result; CompareStates, likewise
	GetState = "/status"   // GET, Status
	GetLog   = "/log"      // GET, []Entry
	Applied  = "/applied"  // GET, []Record
)

// Hello is the first and only line of a node's standard output. It is printed
// when the node runs.
type Hello struct {
	Control string // host:port of the control interface
}

// Outcome says what is known about a command.
type Outcome string

const (
	// Acked: committed and applied on the node that answered.
	Acked Outcome = "acked"
	// Refused: the library promises that it has no effect.
	Refused Outcome = "refused"
	// Unknown: it may have an effect, now or later.
	Unknown Outcome = "unknown"
)

// Result answers what changes something.
type Result struct {
	Outcome Outcome
	Index   uint64
	Term    uint64 // of the entry (Apply, Propose), else the node's
	Error   string
	Passed  bool // to the leader, by another server (Propose)

	IsTooOld, IsUnsupported bool              // the error matches ErrOldVersion, errors.ErrUnsupported (Require, Compare)
	Equal                   [][]string        // the sets of servers with equal states (Compare)
	Missing                 map[string]string // the servers that were not compared, and why (Compare)
}

// Record is a command as the state machine saw it.
type Record struct {
	Index  uint64
	Term   uint64
	Client uint32
	Seq    uint32
	Sum    uint64 // of the whole command
}

// Entry is an entry of a node's log store.
type Entry struct {
	Index    uint64
	Term     uint64
	Type     uint8
	Sum      uint64 // of data and extensions
	Appended int64  // the leader's clock in nanoseconds, 0 if none
}

// Server is a member of the latest configuration.
type Server struct {
	ID, Addr, Suffrage string
}

// Status is a node's view of itself. State and Term were true at one instant;
// the rest is about as old.
type Status struct {
	ID          string
	State       string
	Term        uint64
	Leader      string // ID, empty if unknown
	First, Last uint64 // of the log store
	Commit      uint64
	Applied     uint64 // last index that the state machine saw
	Count       int    // commands applied
	Chain       string // hash over all records in order
	Snapshot    uint64 // index of the newest snapshot
	Installs    int    // snapshots restored since the node started
	Servers     []Server
	Cluster     string // the ID that binds the node; empty if none
	Required    uint64 // the required version
	Compared    uint64 // index of the last comparison of states; 0 if none
}
