package raftstate

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"reflect"
	"sync"
	"unsafe"

	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/raftstate/internal/btree"
)

// An Update is what [Replica.Watch] yields.
type Update[K cmp.Ordered, V any] struct {
	// Index is the committed log index that the watcher has reached. It never goes back.
	Index uint64

	// Changes yields the changes since the previous Update, in ascending order of their keys.
	Changes iter.Seq[Change[K, V]]
}

// Watch follows the keys from first to last, inclusive, of one Map of the state. It works on every
// server. field must return a pointer to that Map, which is a field of the state or of a struct or
// array in it. For the text keys with a prefix, let last be prefix+"\xff".
//
// The first Update has the present rows, as new ones. Like [Replica.Read], it has the effect of every
// call that had returned. Each further Update has at least one change. After any Update the
// watcher's rows equal those of the Map at that index, also across the restore of a backup.
//
// Changes are merged, so a watcher may not see a value that lasts only briefly. A slow watcher holds
// up nobody, and keeps at most two former copies of the Map in memory.
//
// The last pair has the error: that of ctx, or of [raft.Raft.ReadIndex] if the server stops, is
// removed or has diverged. A server that is cut off from the leader sees no changes, and gives no
// error. To notice that, call Read with a deadline from time to time.
func (r *Replica[S]) Watch[K cmp.Ordered, V any](ctx context.Context, field func(*S) *Map[K, V], first, last K) iter.Seq2[Update[K, V], error] {
	return func(yield func(Update[K, V], error) bool) {
		if err := r.watch(ctx, field, btree.Range[K]{First: first, Last: last}, yield); err != nil {
			yield(Update[K, V]{}, err)
		}
	}
}

// watch returns nil once yield has returned false.
func (r *Replica[S]) watch[K cmp.Ordered, V any](ctx context.Context, field func(*S) *Map[K, V], keys btree.Range[K], yield func(Update[K, V], error) bool) error {
	probe := new(S)
	offset := reflect.ValueOf(field(probe)).Pointer() - reflect.ValueOf(probe).Pointer()
	if offset >= unsafe.Sizeof(*probe) {
		return fmt.Errorf("raftstate: Watch needs a pointer to a Map inside the state, such as &s.Keys, and not to a copy")
	}
	if keys.First > keys.Last {
		return fmt.Errorf("raftstate: the first key of Watch, %#v, is above its last, %#v", keys.First, keys.Last)
	}
	feed, leave := r.joinFeed[K, V](offset)
	defer leave()
	index, err := r.Node.ReadIndex(ctx)
	if err == nil {
		err = r.advance(ctx, feed, offset, index)
	}
	if err != nil {
		return err
	}
	w := &watcher[K, V]{keys: keys, wake: make(chan struct{}, 1)}
	defer feed.remove(w)
	for update, hasChanges := feed.add(w), true; !hasChanges || yield(update, nil); update, hasChanges = feed.take(w) {
		update = Update[K, V]{} // An idle watcher keeps no former copy of the Map.
		select {
		case <-w.wake:
		case <-ctx.Done():
		}
		if err := cmp.Or(ctx.Err(), feed.failure()); err != nil {
			return err
		}
	}
	return nil
}

// runningFeeds has the feeds of the Maps that are being watched, by the Map's offset in the state.
type runningFeeds struct {
	mu       sync.Mutex
	byOffset map[uintptr]*runningFeed
}

type runningFeed struct {
	feed     any // A *feed of the Map's types.
	watchers int
	stop     context.CancelFunc
}

// joinFeed returns the feed of the Map at an offset, whose goroutine runs until its last watcher
// leaves.
func (r *Replica[S]) joinFeed[K cmp.Ordered, V any](offset uintptr) (_ *feed[K, V], leave func()) {
	all := &r.feeds
	all.mu.Lock()
	defer all.mu.Unlock()
	running := all.byOffset[offset]
	if running == nil || running.feed.(*feed[K, V]).failure() != nil {
		ctx, stop := context.WithCancel(context.Background())
		f := new(feed[K, V])
		go func() { f.fail(r.follow(ctx, f, offset)) }()
		running = &runningFeed{feed: f, stop: stop}
		all.byOffset[offset] = running
	}
	running.watchers++
	return running.feed.(*feed[K, V]), func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if running.watchers--; running.watchers == 0 {
			running.stop()
			if all.byOffset[offset] == running {
				delete(all.byOffset, offset)
			}
		}
	}
}

// follow advances a feed after each change of the state, until ctx is done or the server fails.
func (r *Replica[S]) follow[K cmp.Ordered, V any](ctx context.Context, f *feed[K, V], offset uintptr) error {
	refused := private.NextRefusal(r.Node.Raft)
	index, err := r.Node.ReadIndex(ctx)
	for err == nil {
		changed := r.fsm.changes.Next()
		if err := r.advance(ctx, f, offset, index); err != nil {
			return err
		}
		err = r.awaitChange(ctx, changed, &refused)
	}
	return err
}

// advance shows a feed the Map of the committed state, once the entry at index is applied.
func (r *Replica[S]) advance[K cmp.Ordered, V any](ctx context.Context, f *feed[K, V], offset uintptr, index uint64) error {
	v, reached, err := r.awaitCommittedView(ctx, index)
	if err == nil {
		f.advance(v.number, reached, *(*Map[K, V])(unsafe.Add(unsafe.Pointer(&v.State), offset)))
	}
	return err
}
