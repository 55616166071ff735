package storetest

import (
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// This file checks the methods of a stable store, and the methods of a closed store.

// CheckValues checks that Get and GetUint64 return the values that were set. notFound is the error
// of a missing key.
func CheckValues(t *testing.T, s Store, notFound error) {
	Must(t,
		s.Set([]byte("bytes"), []byte("v")),
		s.Set([]byte("empty"), []byte{}),
		s.Set([]byte("nil"), nil),
		s.SetUint64([]byte("number"), 1<<40),
		s.Set([]byte("short"), []byte("1234567")))
	for _, tt := range []struct {
		key     string
		want    []byte
		wantErr error
	}{
		{"bytes", []byte("v"), nil},
		{"empty", nil, nil},
		{"nil", nil, nil},
		{"number", []byte("\x00\x00\x01\x00\x00\x00\x00\x00"), nil},
		{"missing", nil, notFound},
		{"", nil, notFound},
	} {
		got, err := s.Get([]byte(tt.key))
		if !reflect.DeepEqual(got, tt.want) || err != tt.wantErr {
			t.Errorf("Get(%q) returned %#v, %v, want %#v, %v", tt.key, got, err, tt.want, tt.wantErr)
		}
	}
	if n, err := s.GetUint64([]byte("number")); n != 1<<40 || err != nil {
		t.Errorf("GetUint64 returned %d, %v, want %d", n, err, uint64(1<<40))
	}
	for key, want := range map[string]string{
		"missing": "not found",
		"short":   `the value of key "short" is not a uint64: it has 7 bytes instead of 8`,
		"empty":   `the value of key "empty" is not a uint64: it has 0 bytes instead of 8`,
	} {
		if n, err := s.GetUint64([]byte(key)); n != 0 || err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("GetUint64(%q) returned %d, %v, want the error %q", key, n, err, want)
		}
	}
}

// CheckSetAll checks that SetAll stores all of its values, or none if one key is invalid. It
// returns the error of SetAll for an empty key.
func CheckSetAll(t *testing.T, s Store) error {
	Must(t, s.SetAll([]raft.StableValue{
		{Key: []byte("n"), Number: 5},
		{Key: []byte("b"), Bytes: []byte("v")},
		{Key: []byte("e"), Bytes: []byte{}},
	}))
	refusal := s.SetAll([]raft.StableValue{{Key: []byte("n"), Number: 6}, {Key: nil, Number: 7}})
	n, err1 := s.GetUint64([]byte("n"))
	b, err2 := s.Get([]byte("b"))
	e, err3 := s.Get([]byte("e"))
	if Must(t, err1, err2, err3); n != 5 || string(b) != "v" || e != nil {
		t.Errorf("the store has %d, %q and %q, want the values of the first SetAll and none of the refused one", n, b, e)
	}
	return refusal
}

// CallClosed closes a store twice, and returns the errors that its methods return afterwards.
func CallClosed(t *testing.T, s Store) []error {
	Must(t, s.Close(), s.Close())
	_, errGet := s.Get([]byte("k"))
	_, errFirst := s.FirstIndex()
	_, errCommit := s.GetCommitIndex()
	return []error{
		errGet, errFirst, errCommit, s.Set([]byte("k"), nil), s.SetAll(nil),
		s.GetLog(1, new(raft.Log)), s.StoreLogs(nil), s.DeleteRange(1, 2), s.ReadLogs(1, 2, nil),
	}
}
