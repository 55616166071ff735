package stablekeys

import "testing"

type stable interface {
	Set()
	SetUint64()
	Get()
	GetUint64()
}

// store is a stable store that has the method SetAll. The wrapper types below embed store.
type store struct{ calls int }

func (s *store) Set()       { s.calls++ }
func (s *store) SetUint64() {}
func (s *store) Get()       {}
func (s *store) GetUint64() {}
func (s *store) SetAll()    {}

type inPlace struct{}

func (inPlace) Set()       {}
func (inPlace) SetUint64() {}
func (inPlace) Get()       {}
func (inPlace) GetUint64() {}
func (inPlace) SetAll()    {}

type saysItself struct{ *store }

func (s *saysItself) Set()              {}
func (s *saysItself) SetsAllOf() stable { return s }

type saysNo struct{ *store }

func (*saysNo) SetAll()           {}
func (*saysNo) SetsAllOf() stable { return nil }

type (
	untouched       struct{ *store }
	untouchedInside struct {
		_ string
		store
	}
	twice            struct{ untouched }
	aroundAny        struct{ stable }
	aroundBatches    struct{ batching }
	ownSet           struct{ *store }
	ownGet           struct{ store }
	ownSetInside     struct{ ownSet }
	ownSetAll        struct{ *store }
	ownSetAllByValue struct{ *store }
	embedsOwnSetAll  struct{ *ownSetAll }
	embedsItself     struct{ *saysItself }
	embedsNo         struct{ *saysNo }
	deepStore        struct{ untouched }
	generic[T any]   struct {
		*store
		_ T
	}
	// twoParts inherits SetAll from one embedded type, but Set from another that is embedded less
	// deeply.
	twoParts struct {
		deepStore
		plain
	}
	plain        struct{}
	incomparable struct {
		*saysItself
		_ []int
	}
)

type batching interface {
	stable
	SetAll()
}

func (ownSet) Set()              {}
func (*ownGet) Get()             {}
func (*ownSetAll) Set()          {}
func (*ownSetAll) SetAll()       {}
func (ownSetAllByValue) Set()    {}
func (ownSetAllByValue) SetAll() {}
func (*generic[T]) SetAll()      {}
func (*plain) Set()              {}
func (*plain) SetUint64()        {}
func (*plain) Get()              {}
func (*plain) GetUint64()        {}

func TestUsable(t *testing.T) {
	s := new(store)
	for _, tt := range []struct {
		store stable
		want  bool
	}{
		{s, true},
		{inPlace{}, true},
		{&inPlace{}, true},
		{&ownSetAll{s}, true},
		{ownSetAllByValue{s}, true},
		{&ownSetAllByValue{s}, true},
		{&generic[int]{store: s}, true},

		{untouched{s}, true},
		{&untouched{s}, true},
		{&untouchedInside{}, true},
		{&twice{untouched{s}}, true},
		{embedsOwnSetAll{}, true},

		{ownSet{s}, false},
		{&ownSet{s}, false},
		{&ownGet{}, false},
		{&ownSetInside{ownSet{s}}, false},
		{&twoParts{}, false},
		{aroundAny{s}, false},
		{aroundBatches{s}, false},

		{&saysItself{s}, true},
		{&saysNo{s}, false},
		{&embedsNo{&saysNo{s}}, false},
		{embedsItself{&saysItself{s}}, false}, // the embedded type overrides Set
		{incomparable{saysItself: &saysItself{s}}, false},
	} {
		if got := CanSetAll(tt.store); got != tt.want {
			t.Errorf("%T: %v, want %v", tt.store, got, tt.want)
		}
	}
}
