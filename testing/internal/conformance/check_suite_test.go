package conformance

import (
	"sync"
	"testing"
)

// durable returns an open function that keeps one in-memory store for each directory, so that
// the store survives Close.
func durable[S any](make func() S) func(dir string) (S, error) {
	var mu sync.Mutex
	stores := map[string]S{}
	return func(dir string) (S, error) {
		mu.Lock()
		defer mu.Unlock()
		if _, ok := stores[dir]; !ok {
			stores[dir] = make()
		}
		return stores[dir], nil
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
