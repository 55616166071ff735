// Package control defines the protocol between the driver and a node: JSON over HTTP on a
// loopback address. It imports no Raft library, so the driver builds without one.
package control

// These are the paths of a node's control interface. The comment on each path gives its HTTP
// method, its query parameters if any, and its reply type. Apply, Propose and Restore also take a
// command as the request body.
const (
	Apply = "/apply" // POST, Result

	// Propose: POST, Result; calls Propose, which works on any server, or Apply if the library has
	// no Propose.
	Propose = "/propose"

	Barrier  = "/barrier"  // POST, Result
	Verify   = "/verify"   // POST, Result
	Member   = "/member"   // POST op, id, addr; Result
	Transfer = "/transfer" // POST id, addr; Result
	Snapshot = "/snapshot" // POST, Result

	// Restore: POST cut; Result; restores the node's own state plus the command in the body.
	Restore = "/restore"

	// Cut: POST cut; Result; sets the addresses that a node with -cuttable cannot reach.
	Cut = "/cut"

	Require  = "/require" // POST, Result; RequireVersion with the node's own version, if supported
	Compare  = "/compare" // POST, Result; CompareStates, if supported
	GetState = "/status"  // GET, Status
	GetLog   = "/log"     // GET, []Entry
	Applied  = "/applied" // GET, []Record
)

// Hello is the first and only line of a node's standard output. The node prints it once it has
// started.
type Hello struct {
	Control string // host:port of the control interface
}

// Outcome says what is known about a command.
type Outcome string

const (
	// Acked means that the command is committed, and applied on the node that answered.
	Acked Outcome = "acked"
	// Refused means that the library promises that the command has no effect.
	Refused Outcome = "refused"
	// Unknown means that the command may take effect, now or later.
	Unknown Outcome = "unknown"
)

// Result is the reply to a POST request.
type Result struct {
	Outcome Outcome
	Index   uint64

	// Term is, for Apply and Propose, the term of the new entry; for other requests, the node's
	// current term.
	Term uint64

	Error  string
	Passed bool // a follower has forwarded the command to the leader (Propose)

	// IsTooOld and IsUnsupported say whether the error of Require or Compare matches ErrOldVersion
	// or errors.ErrUnsupported.
	IsTooOld, IsUnsupported bool

	Equal [][]string // the sets of servers with equal states (Compare)

	// Missing holds the servers that were not compared, and why (Compare).
	Missing map[string]string
}

// Record is a command as the state machine saw it.
type Record struct {
	Index  uint64
	Term   uint64
	Client uint32
	Seq    uint32
	Sum    uint64 // a hash of the whole command
}

// Entry is an entry of a node's log store.
type Entry struct {
	Index    uint64
	Term     uint64
	Type     uint8
	Sum      uint64 // a hash of Data and Extensions
	Appended int64  // the append time on the leader's clock, in nanoseconds; 0 if unset
}

// Server is a member of the latest configuration.
type Server struct {
	ID, Addr, Suffrage string
}

// Status is a node's view of itself. State and Term are read together at one instant, and the
// other fields at about the same time.
type Status struct {
	ID          string
	State       string
	Term        uint64
	Leader      string // the leader's ID; empty if unknown
	First, Last uint64 // the first and last index of the log store
	Commit      uint64
	Applied     uint64 // last index that the state machine saw
	Count       int    // commands applied
	Chain       string // hash over all records in order
	Snapshot    uint64 // index of the newest snapshot
	Installs    int    // snapshots restored since the node started
	Servers     []Server
	Cluster     string // the node's cluster ID; empty if none
	Required    uint64 // the version that RequireVersion has set
	Compared    uint64 // index of the last CompareStates entry; 0 if none
}
