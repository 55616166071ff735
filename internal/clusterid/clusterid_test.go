package clusterid

import (
	"slices"
	"testing"
)

const (
	x, y, drawn ID = 10, 20, 30
)

func draw() ID { return drawn }

func TestRefuses(t *testing.T) {
	for _, tt := range []struct {
		name                string
		own, sender         Tag
		ofLeader, ofAnother bool
	}{
		{"another binding ID", x.Binding(), y.Binding(), true, true},
		{"another offer", x.Binding(), y.Offer(), true, false},
		{"the same ID", x.Binding(), x.Offer(), false, false},
		{"no ID", x.Binding(), None, false, false},
		{"an older version", x.Binding(), Absent, false, false},
		{"the receiver is not bound", x.Offer(), y.Binding(), false, false},
	} {
		if leader, another := tt.own.Refuses(tt.sender, true), tt.own.Refuses(tt.sender, false); leader != tt.ofLeader || another != tt.ofAnother {
			t.Errorf("%s: a leader's request is refused: %v, another message: %v", tt.name, leader, another)
		}
	}
}

func TestNewReturnsNonzeroIDThatTagsPreserve(t *testing.T) {
	for _, random := range []uint64{0, 1, 2, 7, 1<<64 - 1} {
		if id := New(random); id == 0 || id.Binding().Bound() != id || id.Offer().ID() != id || id.Offer().Bound() != 0 {
			t.Errorf("New(%d) = %d", random, id)
		}
	}
}

// Advance chooses the cluster ID tag that a leader sends next. The cluster has five voters. Each
// case lists the tags that the other voters sent when they acknowledged an entry. Some voters may
// not have answered.
func TestAdvance(t *testing.T) {
	asking := func(own ID) Agreement { return Begin(own.Offer(), false, draw) }
	for _, tt := range []struct {
		name      string
		leader    Agreement
		acks      []Tag
		isWaiting bool
		want      Tag
	}{
		{"the first leader offers at once", Begin(None, true, draw), nil, true, drawn.Offer()},
		{"a later leader asks, whatever it holds", asking(x), []Tag{None}, false, None},
		{"a majority holds one ID", asking(0), []Tag{None, x.Offer()}, true, x.Offer()},
		{"a majority holds two IDs", asking(y), []Tag{None, x.Offer(), x.Offer()}, false, None},
		{"all have reported two IDs", asking(y), []Tag{None, None, x.Offer(), x.Offer()}, false, y.Offer()},
		{"a majority holds none, and a member may yet report", asking(0), []Tag{None, None}, true, None},
		{"a majority holds none", asking(0), []Tag{None, None}, false, drawn.Offer()},
		{"older versions report nothing", asking(0), []Tag{None, Absent, Absent, Absent}, false, None},
		{"a minority holds the offer", Agreement{Tag: x.Offer()}, []Tag{x.Offer(), Absent}, false, x.Offer()},
		{"a majority holds the offer", Agreement{Tag: x.Offer()}, []Tag{x.Offer(), x.Offer()}, false, x.Binding()},
		{"a minority runs older versions", Agreement{Tag: x.Binding()}, []Tag{Absent, Absent}, false, x.Binding()},
		{"a majority runs older versions", Agreement{Tag: x.Binding()}, []Tag{Absent, Absent, Absent}, false, x.Offer()},
		{"a majority does not receive the field", Agreement{Tag: x.Binding()}, []Tag{None, None, None}, false, x.Offer()},
	} {
		a, census := tt.leader, Census{IsCommitted: true, IsWaiting: tt.isWaiting}
		census.CountLeader(true)
		for i := range 4 {
			var m Member
			if i < len(tt.acks) {
				m.Hear(tt.acks[i])
				a.Acknowledged(&m, a.Tag, tt.acks[i])
			}
			census.Count(a.Tag, m, true)
		}
		if a.Advance(census, draw); a.Tag != tt.want {
			t.Errorf("%s: the tag is %d, want %d", tt.name, a.Tag, tt.want)
		}
	}
}

func TestOwes(t *testing.T) {
	a := Agreement{Tag: x.Binding()}
	var m Member
	for _, tt := range []struct {
		name string
		step func()
		want bool
	}{
		{"a heartbeat's answer without the ID", func() { m.Hear(None) }, true},
		{"an acknowledgement of the offer", func() { m.Hear(x.Offer()); a.Acknowledged(&m, x.Offer(), x.Offer()) }, true},
		{"an acknowledgement of the binding", func() { m.Hear(a.Tag); a.Acknowledged(&m, a.Tag, a.Tag) }, false},
		{"a downgrade", func() { m.Hear(Absent) }, false},
		{"an upgrade", func() { m.Hear(x.Offer()) }, true},
		{"a transport that drops the field", func() { m.Hear(None); a.Acknowledged(&m, a.Tag, None) }, false},
	} {
		if tt.step(); a.Owes(m) != tt.want {
			t.Errorf("after %s, Owes returns %v", tt.name, !tt.want)
		}
	}
}

func TestRecordAtStart(t *testing.T) {
	recovered := Record{Tag: x.Binding(), Term: 3}.Renewed(y, 8, 100)
	for _, tt := range []struct {
		name           string
		stored         Record
		term, lastTerm uint64
		want           Record
	}{
		{"this version has begun the term", Record{Tag: x.Binding(), Term: 3}, 3, 3, Record{Tag: x.Binding(), Term: 3}},
		{"an older version has begun a term", Record{Tag: x.Binding(), Term: 3}, 4, 3, Record{Tag: x.Offer(), Term: 3}},
		{"a complete recovery", recovered, 100, 100, Record{y.Binding(), 100, Recovery{x, 8, 100}, ""}},
		{"an interrupted recovery", recovered, 100, 3, Record{Tag: x.Offer()}},
		{"a repeated recovery", recovered.Renewed(drawn, 9, 200), 200, 200, Record{drawn.Binding(), 200, Recovery{x, 9, 200}, ""}},
		{"a later recovery", recovered.Renewed(drawn, 10, 200), 200, 200, Record{drawn.Binding(), 200, Recovery{y, 10, 200}, ""}},
	} {
		stored, ok := Decode(append(tt.stored.Encode(), "a later field"...))
		if got := stored.AtStart(tt.term, tt.lastTerm); !ok || got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}

// A record of five numbers, as earlier releases write it, recalls nobody.
func TestRecallIsStoredAndSent(t *testing.T) {
	old := Record{Tag: x.Binding(), Term: 3}.Renewed(y, 8, 100)
	if got, ok := Decode(old.Encode()); !ok || got != old || len(old.Encode()) != recordSize {
		t.Errorf("%+v is read as %+v", old, got)
	}
	r := old
	r.Recalled = ServersOf([]string{"n3", "n2", "n3"})
	if got, _ := Decode(r.Encode()); got != r || !slices.Equal(got.Recalled.IDs(), []string{"n2", "n3"}) {
		t.Errorf("%+v is read as %+v", r, got)
	}
	field := r.EncodeRecall()
	if former, recalled, ok := DecodeRecall(field); !ok || former != x || recalled != r.Recalled {
		t.Errorf("the field %x is read as %v and %q", field, former, recalled)
	}
	if r.With(x.Offer(), 100).EncodeRecall() != nil {
		t.Error("the recall outlives the cluster ID")
	}
}

func FuzzDecodeRecall(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x00\x00\x00\x00\x02\x02n2\x09n"))
	f.Fuzz(func(t *testing.T, field []byte) {
		_, recalled, _ := DecodeRecall(field)
		if again := ServersOf(recalled.IDs()); len(again) > len(recalled) {
			t.Errorf("%q has more IDs than its encoding %q", again, recalled)
		}
	})
}
