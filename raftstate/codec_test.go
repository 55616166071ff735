package raftstate

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

type octet byte

type Embedded struct{ Text string }

// everything has a field of each kind, and those that encoding/json would lose.
type everything struct {
	Embedded
	Text    string
	ID, Id  bool `json:"-"`
	Small   int8
	Signed  int64
	Large   uint64
	Float   float64
	Single  float32
	Time    time.Time
	Bytes   []byte
	Octets  []octet
	Hash    [2]byte
	Lists   [][]string
	Pair    [2][]int64
	Rows    []struct{ Times [2]time.Time }
	ByName  Map[string, []float64]
	Nested  Map[int8, Map[uint16, struct{}]]
	Renamed string `raftstate:"Old"`
}

func encoded[T any](v T) []byte {
	var e encoder
	e.writeValue(codecFor[T](), addressableValue(&v))
	return e.buf
}

// describe lists all that a program can observe of a value.
func describe(v everything) string {
	var b strings.Builder
	for key, list := range v.ByName.All() {
		fmt.Fprintf(&b, "%q %#v %d ", key, list, cap(list))
		for _, f := range list {
			fmt.Fprintf(&b, "%x ", math.Float64bits(f))
		}
	}
	fmt.Fprint(&b, maps.Collect(v.Nested.All()), math.Float64bits(v.Float), math.Float32bits(v.Single), v.Time == v.Time.UTC())
	fmt.Fprint(&b, cap(v.Bytes), cap(v.Octets), cap(v.Lists), cap(v.Pair[0]), cap(v.Rows), v.Time.Unix())
	v.ByName, v.Nested = Map[string, []float64]{}, Map[int8, Map[uint16, struct{}]]{}
	return fmt.Sprintf("%s %#v", &b, v)
}

func sample(s string, f float64, n, seconds int64) everything {
	at := time.Unix(seconds, n%1e9).In(time.FixedZone("east", 3600))
	v := everything{
		Embedded: Embedded{"inner" + s}, Text: s, Id: n%2 == 0, Small: int8(n), Signed: n, Large: uint64(n), Float: f, Single: float32(f),
		Time: at, Bytes: append(make([]byte, 0, 99), s...), Octets: []octet{1}, Hash: [2]byte{byte(n)}, Lists: [][]string{{}, {s}, nil},
		Pair: [2][]int64{{}}, Rows: []struct{ Times [2]time.Time }{{[2]time.Time{at}}}, Renamed: s,
	}
	v.ByName.Set(s+"\xc8", []float64{f})
	v.ByName.Set(s+"\xc9", []float64{})
	var inner Map[uint16, struct{}]
	inner.Set(uint16(n), struct{}{})
	v.Nested.Set(int8(n), inner)
	v.Nested.Set(-1, Map[uint16, struct{}]{})
	return v
}

// checkRoundTrip checks that the decoded value equals a copy, and that all three have equal bytes.
func checkRoundTrip(t *testing.T, v everything) {
	c, data := codecFor[everything](), encoded(v)
	var got everything
	d := decoder{scanner{src: iotest.OneByteReader(bytes.NewReader(data)), readBuf: make([]byte, 8)}}
	if d.readValue(c, addressableValue(&got)); d.expectEnd() != nil || !json.Valid(data) {
		t.Fatalf("%s is no valid encoding: %v", data, d.err)
	}
	copied := deepCopy(c, v)
	if describe(got) != describe(copied) {
		t.Fatalf("the decoded value and the copy differ:\n%s\n%s", describe(got), describe(copied))
	}
	if !bytes.Equal(encoded(got), data) || !bytes.Equal(encoded(copied), data) {
		t.Fatalf("equal values have different bytes:\n%s\n%s\n%s", data, encoded(got), encoded(copied))
	}
}

// FuzzCodec encodes a value that it builds from its arguments, and decodes the first argument as a
// value, as an entry and as a snapshot.
func FuzzCodec(f *testing.F) {
	for _, x := range []float64{math.NaN(), math.Float64frombits(0xfff8000000000000), math.Inf(-1), math.Copysign(0, -1), 0, 0.1, 5e-324, math.MaxFloat64} {
		f.Add("\xc8\xed\xb3\x88\"\\\x00é\ufffd\\udc80", x, int64(math.MinInt64), int64(1.8e12))
		f.Add(string(encoded(sample("a\n", x, 7, 1e9))), x, int64(0), int64(math.MaxInt64))
	}
	for _, seconds := range []int64{minRFC3339Second - 1, minRFC3339Second, maxRFC3339Second, maxRFC3339Second + 1, time.Time{}.Unix()} {
		f.Add("", 1.0, int64(0), seconds)
	}
	f.Add(`{"Rows":[`+strings.Repeat("{},", 300)+"{}]}", 0.0, int64(0), int64(0))
	f.Add(`{"Lists":`+strings.Repeat("[", 1000), 0.0, int64(0), int64(0))
	f.Add(string(bankMachine.entryOf(plan{Name: "a", Add: add{1}}, envelope{From: "b", Key: "c"})), 0.0, int64(0), int64(0))
	f.Add(goldenSnapshot, 0.0, int64(0), int64(0))
	f.Fuzz(func(t *testing.T, s string, x float64, n, seconds int64) {
		checkRoundTrip(t, sample(s, x, n, seconds))

		var v everything
		var err error
		if used := allocatedBy(func() { err = decode([]byte(s), codecFor[everything](), addressableValue(&v)) }); used > 1<<20+200*uint64(len(s)) {
			t.Fatalf("decoding %d bytes has allocated %d bytes", len(s), used)
		}
		if err == nil {
			same(t, describe(v), describe(deepCopy(codecFor[everything](), v)))
			checkRoundTrip(t, v)
		}
		if machine := emptyFSM(bankMachine); machine.restore(s) == nil {
			must(t, machine.restore(machine.snapshot()))
			machine.call(add{1})
		} else {
			machine.applyNext([]byte(s))
		}
	})
}

func allocatedBy(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// The bytes of values never change.
func TestValueFormat(t *testing.T) {
	same(t, string(encoded(everything{})), "{}")
	same(t, string(encoded(sample("é\"\n\xff", 0.1, -2, 1e9))),
		`{"ByName":{"é\"\u000a\udcff\udcc8":[0.10000000000000001],"é\"\u000a\udcff\udcc9":[]},"Bytes":"w6kiCv8=",`+
			`"Embedded":{"Text":"inneré\"\u000a\udcff"},"Float":0.10000000000000001,"Hash":"/gA=","Id":true,"Large":18446744073709551614,`+
			`"Lists":[[],["é\"\u000a\udcff"],[]],"Nested":{"-2":{"65534":{}},"-1":{}},"Octets":"AQ==","Old":"é\"\u000a\udcff",`+
			`"Rows":[{"Times":["2001-09-09T01:46:39.999999998Z","0001-01-01T00:00:00Z"]}],"Signed":-2,"Single":0.10000000149011612,`+
			`"Small":-2,"Text":"é\"\u000a\udcff","Time":"2001-09-09T01:46:39.999999998Z"}`)
	same(t, string(encoded([]float64{math.NaN(), math.Inf(1), math.Inf(-1), math.Copysign(0, -1), 1e17, 1e-5})),
		`["NaN","+Inf","-Inf",-0,1e+17,1.0000000000000001e-05]`)
	same(t, string(encoded(time.Unix(maxRFC3339Second+1, 5))), "[253402300800,5]")
}

func TestBadInput(t *testing.T) {
	for input, want := range map[string]string{
		``:                               "unexpected EOF",
		`{}x`:                            "after the end",
		`{"Small":128}`:                  "int8",
		`{"Large":-1}`:                   "uint64",
		`{"ID":1}`:                       "bool",
		`{"Single":1e39}`:                "float32",
		`{"Float":NaN}`:                  "float64",
		`{"Time":"today"}`:               "time.Time",
		`{"Hash":"AQ=="}`:                "[2]uint8",
		`{"Pair":[[]]}`:                  "too few",
		`{"Pair":[[],[],[]]}`:            "too many",
		`{"Text":"\u0041"}`:              "escape",
		`{"New":1}`:                      `no field "New"`,
		`{"Small":1,"Small":1}`:          `no field "Small"`,
		`{"ByName":{"a":[],"a":[]}}`:     "out of order",
		`{"Nested":{"1":{},"300":{}}}`:   "int8",
		`{"Lists":[[[[[[[[[[[[[[[[[[[[[`: "in place of",
	} {
		mentions(t, decode([]byte(input), codecFor[everything](), addressableValue(new(everything))), want)
	}
}

// A snapshot that is cut short or cannot be read leaves the state as it was.
func TestBrokenSnapshot(t *testing.T) {
	f := emptyFSM(bankMachine)
	for size := range len(goldenSnapshot) {
		if f.restore(goldenSnapshot[:size]) == nil {
			t.Errorf("the first %d bytes were restored", size)
		}
		err := f.Restore(io.NopCloser(io.MultiReader(strings.NewReader(goldenSnapshot[:size]), iotest.ErrReader(io.ErrClosedPipe))))
		if !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("after %d bytes the reader's error became %v", size, err)
		}
	}
	mentions(t, f.restore(strings.Replace(goldenSnapshot, "after:t", "", 1)), "unknown kind")
	if !reflect.DeepEqual(f.published.Load(), new(view[bank])) {
		t.Errorf("the state has changed to %s", f.snapshot())
	}
}

func TestMapIsAValue(t *testing.T) {
	var m Map[string, []int64]
	list := []int64{1}
	m.Set("b", list)
	list[0] = -1
	got, _ := m.Get("b")
	got[0] = -2
	other := m
	other.Set("a", nil)
	other.Set("c", []int64{3})
	var keys []string
	for key, list := range other.From("aa") {
		keys, list[0] = append(keys, key), -3
		other.Delete("c")
	}
	same(t, keys, []string{"b", "c"})
	same(t, fmt.Sprint(m, other), "map[b:[1]] map[a:[] b:[1]]")

	data, err := json.Marshal(other)
	must(t, err)
	must(t, json.Unmarshal(data, &m))
	same(t, string(data)+m.String(), `{"a":null,"b":[1]}map[a:[] b:[1]]`)
	same(t, reflect.TypeOf(m).Comparable(), false)
}
