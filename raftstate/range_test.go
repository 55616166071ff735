package raftstate

import (
	"slices"
	"strings"
	"testing"
)

func TestRangesOfBinaryKeys(t *testing.T) {
	var m Map[string, bool]
	keys := []string{""}
	for i := 0; len(keys[i]) < 4; i++ {
		for _, b := range []string{"\x00", "\x07", "\xfe", "\xff"} {
			keys = append(keys, keys[i]+b)
		}
	}
	slices.Sort(keys)
	for _, key := range keys {
		m.Set(key, true)
	}
	check := func(r Range[string], has func(string) bool) {
		t.Helper()
		want := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !has(key) })
		looped, compared := []string{}, []string{}
		for key := range m.In(r) {
			looped = append(looped, key)
		}
		for d := range m.differences(&Map[string, bool]{}, r.keys) {
			compared = append(compared, d.Key)
		}
		if !slices.Equal(looped, want) || !slices.Equal(compared, want) {
			t.Fatalf("the range %#v has %q in a loop and %q in a comparison, want %q", r, looped, compared, want)
		}
	}
	check(Range[string]{}, func(string) bool { return true })
	for _, k := range keys {
		check(Key(k), func(key string) bool { return key == k })
		check(Prefix(k), func(key string) bool { return strings.HasPrefix(key, k) })
		check(From(k), func(key string) bool { return key >= k })
		check(Between(k, "\xfe"), func(key string) bool { return k <= key && key <= "\xfe" })
	}
}
