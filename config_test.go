package raft

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// This file tests the settings and the configuration of members.

func TestConfigGolden(t *testing.T) {
	var g struct {
		DefaultConfig map[string]any
		Validate      []struct{ Change, Error string } `json:"ValidateConfig_of_DefaultConfig_with"`
	}
	loadGolden(t, "config.json", &g)
	v := reflect.ValueOf(*DefaultConfig())
	for name, want := range g.DefaultConfig {
		got := v.FieldByName(name).Interface()
		if channel, ok := got.(chan<- bool); ok && channel == nil {
			got = nil
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("DefaultConfig().%s is %v, want %v", name, got, want)
		}
	}
	for i := range v.NumField() {
		name := v.Type().Field(i).Name
		if _, golden := g.DefaultConfig[name]; !golden && !v.Field(i).IsZero() {
			t.Errorf("DefaultConfig().%s is %v; fields that hashicorp/raft lacks must be zero by default", name, v.Field(i))
		}
	}
	for _, tt := range g.Validate {
		c := DefaultConfig()
		c.LocalID = "x"
		change(t, c, tt.Change)
		got := ""
		if err := ValidateConfig(c); err != nil {
			got = err.Error()
		}
		if got != tt.Error {
			t.Errorf("%s: got error %q, want %q", tt.Change, got, tt.Error)
		}
	}
}

// change modifies c as a test case in the golden file describes. An example of a description is
// "LocalID empty and HeartbeatTimeout=0 (a remark)". The remark in parentheses is ignored.
func change(t *testing.T, c *Config, description string) {
	t.Helper()
	description, _, _ = strings.Cut(description, " (")
	description = strings.NewReplacer(" and ", ", ", " empty", "=").Replace(description)
	for assignment := range strings.SplitSeq(description, ", ") {
		name, value, _ := strings.Cut(assignment, "=")
		field := reflect.ValueOf(c).Elem().FieldByName(name)
		switch field.Interface().(type) {
		case time.Duration:
			d, err := time.ParseDuration(value)
			if err != nil {
				t.Fatal(err)
			}
			field.SetInt(int64(d))
		case ServerID:
			field.SetString(value)
		default:
			n, err := strconv.Atoi(value)
			if err != nil {
				t.Fatal(err)
			}
			if field.CanInt() {
				field.SetInt(int64(n))
			} else {
				field.SetUint(uint64(n))
			}
		}
	}
}

// ValidateConfig reports all mistakes, not only the first.
func TestValidateConfigReportsEverything(t *testing.T) {
	err := ValidateConfig(&Config{})
	var all interface{ Unwrap() []error }
	if !errors.As(err, &all) {
		t.Fatalf("%T has no Unwrap() []error", err)
	}
	if got := len(all.Unwrap()); got != 8 {
		t.Errorf("%d mistakes, want 8: %q", got, all.Unwrap())
	}
}

// With LeaseReads, ValidateConfig rejects timeouts of more than a day, because voters never promise
// a lease for that long (R20).
func TestValidateConfigLeaseReads(t *testing.T) {
	c := DefaultConfig()
	c.LocalID, c.LeaseReads = "x", true
	if err := ValidateConfig(c); err != nil {
		t.Error(err)
	}
	c.HeartbeatTimeout, c.ElectionTimeout = maxPromise+1, maxPromise+1
	if err := ValidateConfig(c); err == nil || !strings.Contains(err.Error(), "LeaseReads") {
		t.Errorf("timeouts of more than a day gave error %v, want one that names LeaseReads", err)
	}
	c.LeaseReads = false
	if err := ValidateConfig(c); err != nil {
		t.Error(err)
	}
}

func TestReloadableConfig(t *testing.T) {
	want := ReloadableConfig{1, 2, 3, 4, 5, 6 << 20}
	c := want.apply(*DefaultConfig())
	if got := c.reloadable(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if d := DefaultConfig(); d.reloadable().apply(c) != *d {
		t.Error("another field changed")
	}
}

func TestConfigLogger(t *testing.T) {
	var out bytes.Buffer
	c := &Config{LogOutput: &out, LogLevel: "WARN"}
	c.logger().Info("quiet")
	c.logger().Warn("loud")
	if got := out.String(); strings.Contains(got, "quiet") || !strings.Contains(got, "raft: loud") {
		t.Errorf("the logger wrote %q, want only the warning", got)
	}
	c = &Config{}
	c.logger()
	if c.LogOutput != os.Stderr {
		t.Error("LogOutput is not os.Stderr by default")
	}
}

// configOf parses a configuration. "a b- c~" means a voter a, a non-voter b and a staging server c,
// at the addresses A, B and C. "a@X" puts server a at address X.
func configOf(text string) (c Configuration) {
	for word := range strings.FieldsSeq(text) {
		s := Server{Suffrage: Voter}
		name, addr, moved := strings.Cut(word, "@")
		switch {
		case strings.HasSuffix(name, "-"):
			s.Suffrage = Nonvoter
		case strings.HasSuffix(name, "~"):
			s.Suffrage = Staging
		}
		s.ID = ServerID(strings.TrimRight(name, "-~"))
		s.Address = ServerAddress(strings.ToUpper(string(s.ID)))
		if moved {
			s.Address = ServerAddress(addr)
		}
		c.Servers = append(c.Servers, s)
	}
	return c
}

// memberText formats a configuration in the notation that the function members parses.
func memberText(c Configuration) string {
	var words []string
	for _, s := range c.Servers {
		word := string(s.ID) + [...]string{Voter: "", Nonvoter: "-", Staging: "~"}[s.Suffrage]
		if string(s.Address) != strings.ToUpper(string(s.ID)) {
			word += "@" + string(s.Address)
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func TestNextConfiguration(t *testing.T) {
	for _, tt := range []struct {
		current string
		change  membershipChange
		want    string // the expected configuration, or the expected error
	}{
		{"a", membershipChange{AddVoter, "b", "B", 0}, "a b"},
		{"a b", membershipChange{AddVoter, "b", "X", 0}, "a b@X"},
		{"a b-", membershipChange{AddVoter, "b", "X", 0}, "a b@X"},
		{"a b~", membershipChange{AddVoter, "b", "B", 0}, "a b"},
		{"a", membershipChange{AddNonvoter, "b", "B", 0}, "a b-"},
		{"a b-", membershipChange{AddNonvoter, "b", "X", 0}, "a b-@X"},
		{"a b", membershipChange{AddNonvoter, "b", "X", 0}, "a b@X"}, // Server b keeps its vote.
		{"a b~", membershipChange{AddNonvoter, "b", "X", 0}, "a b~@X"},
		{"a b", membershipChange{DemoteVoter, "b", "", 0}, "a b-"},
		{"a b~", membershipChange{DemoteVoter, "b", "", 0}, "a b-"},
		{"a b-", membershipChange{DemoteVoter, "b", "", 0}, "a b-"},
		// Demoting an unknown server changes nothing.
		{"a", membershipChange{DemoteVoter, "b", "", 0}, "a"},
		{"a b c", membershipChange{RemoveServer, "b", "", 0}, "a c"},
		{"a", membershipChange{RemoveServer, "b", "", 0}, "a"},
		// The prevIndex 7 matches the current configuration.
		{"a", membershipChange{AddVoter, "b", "B", 7}, "a b"},
		{"a", membershipChange{AddVoter, "b", "B", 6}, "configuration changed since 6 (latest is 7)"},
		{"a", membershipChange{AddVoter, "b", "A", 0}, "found duplicate address in configuration: A"},
		{"a", membershipChange{AddVoter, "", "B", 0}, "empty ID in configuration: {[{Voter a A} {Voter  B}]}"},
		{"a", membershipChange{RemoveServer, "a", "", 0}, "need at least one voter in configuration: {[]}"},
		{"a b-", membershipChange{DemoteVoter, "a", "", 0}, "need at least one voter in configuration: {[{Nonvoter a A} {Nonvoter b B}]}"},
		{"a", membershipChange{stageServer, "b", "B", 0}, "a b~"},
		{"a b-", membershipChange{stageServer, "b", "X", 0}, "a b~@X"},
		{"a b", membershipChange{stageServer, "b", "B", 0}, "a b~"}, // Server b loses its vote.
		{"a", membershipChange{stageServer, "a", "A", 0}, "need at least one voter in configuration: {[{Staging a A}]}"},
		{"a b~ c-", membershipChange{moveServer, "b", "C", 0}, "a b~@C c-@B"},
		{"a b~", membershipChange{moveServer, "b", "A", 0}, "found duplicate address in configuration: A"},
		{"a b~", membershipChange{Promote, "b", "", 0}, "a b"},
		// Promote does not affect a non-voter.
		{"a b-", membershipChange{Promote, "b", "", 0}, "a b-"},
		{"a", membershipChange{Promote, "b", "", 0}, "a"},
		{"a", membershipChange{99, "a", "", 0}, "unknown configuration change: ConfigurationChangeCommand"},
	} {
		current := configOf(tt.current)
		next, err := nextConfiguration(current, 7, tt.change)
		got := memberText(next)
		if err != nil {
			got = err.Error()
		}
		if got != tt.want {
			t.Errorf("configuration %q with the change %+v gives %q, want %q", tt.current, tt.change, got, tt.want)
		}
		if memberText(current) != tt.current {
			t.Errorf("%q, %+v: changed its argument to %q", tt.current, tt.change, memberText(current))
		}
	}
}

// A membership change adds or removes at most one voter, so the old and the new majorities overlap
// (§4.1 of the Raft dissertation).
func TestNextConfigurationChangesOneVoter(t *testing.T) {
	for _, current := range []string{"a", "a b", "a b-", "a b c-", "a b~ c"} {
		for command := AddVoter; command <= RemoveServer; command++ {
			for _, id := range []ServerID{"a", "b", "c", "d"} {
				before := configOf(current)
				after, err := nextConfiguration(before, 1, membershipChange{command, id, "Z", 0})
				if err != nil {
					continue
				}
				changed := 0
				for _, id := range []ServerID{"a", "b", "c", "d"} {
					if before.isVoter(id) != after.isVoter(id) {
						changed++
					}
				}
				if changed > 1 {
					t.Errorf("%q to %q: %d voters changed", current, memberText(after), changed)
				}
			}
		}
	}
}

func TestCheckConfiguration(t *testing.T) {
	for _, tt := range []struct{ servers, want string }{
		{"a", ""},
		{"a b- c~", ""},
		{"", "need at least one voter in configuration: {[]}"},
		{"b- c~", "need at least one voter in configuration: {[{Nonvoter b B} {Staging c C}]}"},
		{"a a@X", "found duplicate ID in configuration: a"},
		{"a b-@A", "found duplicate address in configuration: A"},
		{"a @X", "empty ID in configuration: {[{Voter a A} {Voter  X}]}"},
		{"a b@", "empty address in configuration: {Voter b }"},
		// Only the first problem is reported.
		{"a@ @X", "empty address in configuration: {Voter a }"},
	} {
		got := ""
		if err := checkConfiguration(configOf(tt.servers)); err != nil {
			got = err.Error()
		}
		if got != tt.want {
			t.Errorf("configuration %q gives error %q, want %q", tt.servers, got, tt.want)
		}
	}
}

// A server ID or address that is too long cannot be added, whether it comes from the API or from
// the network. A configuration that already contains such an ID or address stays readable and can
// still be changed.
func TestLongNamesAreRefused(t *testing.T) {
	good, long := strings.Repeat("x", maxNameLength), strings.Repeat("x", maxNameLength+1)
	sent := func(m wireMessage, typ rpcType) error {
		_, _, err := decodeRequest(typ, encodeRequest(typ, m, false))
		return err
	}
	received := func(cmd wireMessage) (err error) {
		n := nodeAs(t, Follower)
		n.receive(cmd, nil, func(_ any, e error) { err = e })
		settle(n)
		return err
	}
	for from, refusal := range map[string]func(name string) error{
		"bootstrap, recovery": func(name string) error {
			return checkNewConfiguration(Configuration{Servers: []Server{{Voter, ServerID(name), "A"}}})
		},
		"AddVoter": func(name string) error {
			_, err := nextConfiguration(configOf("a"), 1, membershipChange{AddVoter, "b", ServerAddress(name), 0})
			return err
		},
		"AddNonvoter": func(name string) error {
			_, err := nextConfiguration(configOf("a"), 1, membershipChange{AddNonvoter, ServerID(name), "B", 0})
			return err
		},
		"Config": func(name string) error {
			conf := DefaultConfig()
			conf.LocalID = ServerID(name)
			return ValidateConfig(conf)
		},
		"a header": func(name string) error {
			return sent(&TimeoutNowRequest{ID: []byte(name)}, rpcTimeoutNow)
		},
		"a candidate": func(name string) error {
			return sent(&RequestVoteRequest{Candidate: []byte(name)}, rpcRequestVote)
		},
		"another transport": func(name string) error {
			return received(&RequestPreVoteRequest{ProtocolVersion: 3, ID: []byte("n2"), Addr: []byte(name), Term: 1})
		},
		"another transport, in the old field": func(name string) error {
			return received(&RequestVoteRequest{ProtocolVersion: 3, Candidate: []byte(name), Term: 1})
		},
	} {
		if err := refusal(good); err != nil {
			t.Errorf("%s: a name of the largest allowed length was refused: %.200v", from, err)
		}
		if err := refusal(long); err == nil || len(err.Error()) > 200 {
			t.Errorf("%s: %.200v, want a short error", from, err)
		}
	}
	old, err := decodeConfiguration(EncodeConfiguration(Configuration{Servers: []Server{{Voter, "a", ServerAddress(long)}}}))
	must(t, err)
	must(t, checkConfiguration(old))
	_, err = nextConfiguration(old, 1, membershipChange{AddVoter, "b", "B", 0})
	must(t, err)
}

func TestConfigurationQueries(t *testing.T) {
	c := configOf("a b- c~ d")
	if got := c.voters(); !reflect.DeepEqual(got, []ServerID{"a", "d"}) {
		t.Errorf("the voters are %v, want a and d", got)
	}
	for id, want := range map[ServerID]bool{"a": true, "b": false, "c": false, "d": true, "x": false} {
		if c.isVoter(id) != want {
			t.Errorf("isVoter(%s) is %v", id, !want)
		}
	}
	if s, ok := c.find("b"); !ok || s.Address != "B" {
		t.Errorf("find returned %v, %v; want server b", s, ok)
	}
	if s, ok := c.findAddr("B"); !ok || s.ID != "b" {
		t.Errorf("findAddr returned %v, %v; want server b", s, ok)
	}
	if _, ok := c.find("B"); ok {
		t.Error("find matched an address instead of an ID")
	}
	clone := c.Clone()
	clone.Servers[0].ID = "changed"
	if c.Servers[0].ID != "a" {
		t.Error("a clone shares servers")
	}
	if clone := (&Configuration{Servers: []Server{}}).Clone(); clone.Servers != nil {
		t.Error("the clone of an empty list is not nil")
	}
}

// A node's list of configurations stays correct through appends, truncations, compactions and
// snapshots. Each case makes some calls, and gives the expected list with each configuration
// written as index:servers.
func TestConfigurations(t *testing.T) {
	for _, tt := range []struct{ calls, want string }{
		{"base 0", "0:"},
		{"base 0, append 1 a", "0: 1:a"},
		{"base 1 a, append 5 ab, append 9 abc", "1:a 5:ab 9:abc"},
		// Truncation falls back to the previous configuration, and never removes the oldest one in
		// the list (R8).
		{"base 1 a, append 5 ab, append 9 abc, truncate 9", "1:a 5:ab"},
		{"base 1 a, append 5 ab, append 9 abc, truncate 6", "1:a 5:ab"},
		{"base 1 a, append 5 ab, append 9 abc, truncate 5", "1:a"},
		{"base 1 a, append 5 ab, truncate 1", "1:a"},
		{"base 1 a, append 5 ab, truncate 6", "1:a 5:ab"},
		{"base 1 a, append 5 ab, truncate 5, append 5 ac", "1:a 5:ac"},
		// Compaction keeps the configuration that is in force at the compacted index.
		{"base 1 a, append 5 ab, append 9 abc, compact 4", "1:a 5:ab 9:abc"},
		{"base 1 a, append 5 ab, append 9 abc, compact 5", "5:ab 9:abc"},
		{"base 1 a, append 5 ab, append 9 abc, compact 8", "5:ab 9:abc"},
		{"base 1 a, append 5 ab, append 9 abc, compact 99", "9:abc"},
		// Resetting the list to a snapshot adopts the snapshot's configuration. Configurations
		// whose index is higher than the snapshot's are kept.
		{"base 1 a, append 5 ab, append 9 abc, reset 7 6 abd", "6:abd 9:abc"},
		{"base 1 a, append 5 ab, append 9 abc, reset 9 9 abd", "9:abd"},
		{"base 1 a, append 5 ab, append 9 abc, reset 20 3 abd", "3:abd"},
	} {
		var c configurations
		for call := range strings.SplitSeq(tt.calls, ", ") {
			var verb, servers string
			var index, at uint64
			switch _, _ = fmt.Sscan(call, &verb); verb {
			case "base":
				_, _ = fmt.Sscan(call, &verb, &index, &servers)
				c = newConfigurations(configEntry{index, letters(servers)})
			case "append":
				_, _ = fmt.Sscan(call, &verb, &index, &servers)
				c.append(configEntry{index, letters(servers)})
			case "truncate":
				_, _ = fmt.Sscan(call, &verb, &index)
				c.truncate(index)
			case "compact":
				_, _ = fmt.Sscan(call, &verb, &index)
				c.compact(index)
			case "reset":
				_, _ = fmt.Sscan(call, &verb, &at, &index, &servers)
				c.reset(at, configEntry{index, letters(servers)})
			}
		}
		var got []string
		for _, e := range c.list {
			got = append(got, fmt.Sprintf("%d:%s", e.index, strings.ReplaceAll(memberText(e.config), " ", "")))
		}
		if got := strings.Join(got, " "); got != tt.want {
			t.Errorf("after %s the list is %s, want %s", tt.calls, got, tt.want)
		}
		if got := c.latest(); got.index != c.list[len(c.list)-1].index {
			t.Errorf("%s: latest is %d", tt.calls, got.index)
		}
	}
}

// letters returns a configuration with one voter for each letter.
func letters(ids string) Configuration {
	return configOf(strings.Join(strings.Split(ids, ""), " "))
}

func TestConfigurationsAt(t *testing.T) {
	c := newConfigurations(configEntry{3, letters("a")})
	c.append(configEntry{5, letters("ab")})
	c.append(configEntry{9, letters("abc")})
	for at, want := range map[uint64]uint64{0: 3, 3: 3, 4: 3, 5: 5, 8: 5, 9: 9, 99: 9} {
		if got := c.at(at).index; got != want {
			t.Errorf("index %d has the configuration of index %d, want %d", at, got, want)
		}
	}
}

func TestConfigurationEncodingsGolden(t *testing.T) {
	var g struct {
		Configuration []struct {
			Name          string
			Configuration Configuration
			Msgpack       hexBytes
		}
		LegacyPeers []struct {
			Voters  []ServerAddress
			Msgpack hexBytes
		} `json:"legacy_peers"`
	}
	loadGolden(t, "encodings.json", &g)
	if len(g.Configuration) == 0 || len(g.LegacyPeers) == 0 {
		t.Fatal("encodings.json has no test cases")
	}
	for _, tt := range g.Configuration {
		if got := EncodeConfiguration(tt.Configuration); string(got) != string(tt.Msgpack) {
			t.Errorf("%s: encoded as %x, want %x", tt.Name, got, tt.Msgpack)
		}
		if got := DecodeConfiguration(tt.Msgpack); memberText(got) != memberText(tt.Configuration) {
			t.Errorf("%s: decoded as %v", tt.Name, got)
		}
	}
	for _, tt := range g.LegacyPeers {
		// The legacy encoding leaves non-voters out.
		c := Configuration{Servers: []Server{{Nonvoter, "n", "N"}}}
		var want Configuration
		for _, addr := range tt.Voters {
			c.Servers = append(c.Servers, Server{Voter, ServerID("id of " + addr), addr})
			want.Servers = append(want.Servers, Server{Voter, ServerID(addr), addr})
		}
		if got, err := encodePeers(c, addrTransport{}); err != nil || string(got) != string(tt.Msgpack) {
			t.Errorf("%v: encoded as %x, %v, want %x", tt.Voters, got, err, tt.Msgpack)
		}
		if got, err := decodePeers(tt.Msgpack, addrTransport{}); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%v: decoded as %v, %v", tt.Voters, got, err)
		}
	}
}

func TestEntryConfiguration(t *testing.T) {
	peers, err := encodePeers(configOf("a b"), addrTransport{})
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		entry Log
		want  string
		fails bool
	}{
		{Log{Type: LogCommand, Data: EncodeConfiguration(configOf("a"))}, "", false},
		{Log{Type: LogConfiguration, Data: EncodeConfiguration(configOf("a b-"))}, "a b-", false},
		{Log{Type: LogAddPeerDeprecated, Data: peers}, "A B", false},
		{Log{Type: LogRemovePeerDeprecated, Data: peers}, "A B", false},
		{Log{Type: LogConfiguration, Data: []byte{0xff}}, "", true},
		{Log{Type: LogAddPeerDeprecated, Data: []byte{0xff}}, "", true},
		{Log{Type: LogConfiguration}, "", true},
		// A configuration without a voter is refused, because the cluster could never commit again.
		{Log{Type: LogConfiguration, Data: EncodeConfiguration(configOf("b-"))}, "", true},
		{Log{Type: LogAddPeerDeprecated, Data: []byte{0xc0}}, "", true},
	} {
		c, ok, err := entryConfiguration(&tt.entry, addrTransport{})
		if memberText(c) != tt.want || ok != (tt.want != "") || (err != nil) != tt.fails {
			t.Errorf("for the %v entry %x, entryConfiguration returned %v, %v, %v", tt.entry.Type, tt.entry.Data, c, ok, err)
		}
	}
}

// The configuration entry that any protocol version writes can be read back.
func TestConfigurationLog(t *testing.T) {
	for version, want := range map[ProtocolVersion]LogType{1: LogRemovePeerDeprecated, 2: LogConfiguration, 3: LogConfiguration} {
		entry, err := configurationLog(configOf("A B"), version, addrTransport{})
		if err != nil || entry.Type != want {
			t.Errorf("protocol version %d wrote an entry of type %v, error %v", version, entry.Type, err)
		}
		if c, ok, err := entryConfiguration(&entry, addrTransport{}); !ok || err != nil || memberText(c) != "A B" {
			t.Errorf("version %d: read as %v, %v", version, c, err)
		}
	}
}

// goldenEncodings returns the encoded values of one kind from the golden files. The kind is
// "configuration" or "legacy_peers".
func goldenEncodings(f *testing.F, kind string) (all [][]byte) {
	f.Helper()
	var g map[string]json.RawMessage
	if err := json.Unmarshal(readFile(f, goldenPath("encodings.json")), &g); err != nil {
		f.Fatal(err)
	}
	var cases []struct{ Msgpack hexBytes }
	if err := json.Unmarshal(g[kind], &cases); err != nil || len(cases) == 0 {
		f.Fatalf("encodings.json has no cases of the kind %s: %v", kind, err)
	}
	for _, c := range cases {
		all = append(all, c.Msgpack)
	}
	return all
}

// Decoding arbitrary bytes gives a configuration or an error, and agrees with go-msgpack on all
// input that go-msgpack accepts. DecodeConfiguration panics only with the decoding error.
func FuzzConfiguration(f *testing.F) {
	for _, b := range goldenEncodings(f, "configuration") {
		f.Add(b)
	}
	// This seed encodes structs as arrays.
	f.Add(unhex(f, "91 91 93 02 a161 a141"))
	// This seed has a map in place of an array.
	f.Add(unhex(f, "81a753657276657273 82 c0 81a249449161c0"))
	// This seed claims four billion servers.
	f.Add(unhex(f, "81a753657276657273 ddffffffff 808080808080"))
	f.Add(append(unhex(f, "81a753657276657273 ddffffffff"), bytes.Repeat([]byte{0x80}, 100000)...))
	f.Add(append(unhex(f, "81a753657276657273 dd0000ffff"), bytes.Repeat([]byte{0x80}, 100000)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		var got Configuration
		var err error
		checkAllocation(t, len(b), func() { got, err = decodeConfiguration(b) })
		if problem := catch(func() { DecodeConfiguration(b) }); errorText(problem) != errorText(err) {
			t.Errorf("%x: DecodeConfiguration panics with %v, the error is %v", b, problem, err)
		}
		if err == nil {
			if again := DecodeConfiguration(EncodeConfiguration(got)); !reflect.DeepEqual(again, got) {
				t.Errorf("%v encoded anew is %v", got, again)
			}
		}
		if bytes.Count(b, []byte("Servers")) > 1 || err != nil && hasHugeClaim(b) || isTooMuch(err) {
			return // These inputs are not compared with go-msgpack; FuzzDecode gives the reasons.
		}
		var want Configuration
		if referenceErr := codec.NewDecoderBytes(b, &codec.MsgpackHandle{}).Decode(&want); referenceErr != nil {
			return
		}
		if err != nil && slices.ContainsFunc(want.Servers, func(s Server) bool { return s.Suffrage < 0 }) {
			return // Negative numbers are refused on purpose; see hasNegative.
		}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%x: %v, %v, go-msgpack says %v", b, got, err, want)
		}
	})
}

// catch returns the error that f panics with.
func catch(f func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = p.(error)
		}
	}()
	f()
	return nil
}

// FuzzPeers does the checks of FuzzConfiguration for the legacy encoding, a list of addresses.
func FuzzPeers(f *testing.F) {
	for _, b := range goldenEncodings(f, "legacy_peers") {
		f.Add(b)
	}
	f.Add(unhex(f, "82 a161 9161 c0 c40162"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var got [][]byte
		var err error
		checkAllocation(t, len(b), func() { got, err = readPeers(b) })
		if err == nil {
			checkPeersAgain(t, got)
		} else if hasHugeClaim(b) || isTooMuch(err) {
			return
		}
		var want [][]byte
		if referenceErr := codec.NewDecoderBytes(b, &codec.MsgpackHandle{}).Decode(&want); referenceErr != nil {
			return
		}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%x: %q, %v, go-msgpack says %q", b, got, err, want)
		}
	})
}

func checkPeersAgain(t *testing.T, peers [][]byte) {
	t.Helper()
	b, err := encodeMsgPack(peers)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := readPeers(b); err != nil || !reflect.DeepEqual(again, peers) {
		t.Errorf("%q encoded anew is %q, %v", peers, again, err)
	}
}

// Decoding an arbitrary log entry never yields a configuration without a voter.
func FuzzEntryConfiguration(f *testing.F) {
	for _, b := range goldenEncodings(f, "configuration") {
		f.Add(uint8(LogConfiguration), b)
	}
	for _, b := range goldenEncodings(f, "legacy_peers") {
		f.Add(uint8(LogAddPeerDeprecated), b)
		f.Add(uint8(LogRemovePeerDeprecated), b)
	}
	f.Fuzz(func(t *testing.T, typ uint8, b []byte) {
		c, ok, err := entryConfiguration(&Log{Index: 7, Term: 3, Type: LogType(typ), Data: b}, addrTransport{})
		if ok != (len(c.voters()) > 0) || ok && err != nil {
			t.Errorf("for type %d and data %x, entryConfiguration returned the inconsistent results %v, %v, %v", typ, b, c, ok, err)
		}
	})
}

// A service may remove a server and then add it again, passing the same prevIndex to both calls, as
// hashicorp/raft allows. Any other change that passes this prevIndex fails, because the
// configuration has changed since that index.
func TestPrevIndexOfOneServer(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	s.do([]string{"lead", "n1"})
	n1 := s.node("n1")
	prev := n1.raft.configs.latest().index
	for _, tt := range []struct {
		command ConfigurationChangeCommand
		id      ServerID
		fails   bool
	}{{RemoveServer, "x", false}, {AddNonvoter, "x", false}, {RemoveServer, "x", true}, {AddNonvoter, "y", true}} {
		f := n1.change(tt.command, tt.id, prev)
		s.run(nil)
		if done, err := f.completed(); !done || (err != nil) != tt.fails {
			t.Errorf("%v %s has an unexpected result: done %t, error %v", tt.command, tt.id, done, err)
		}
	}
}
