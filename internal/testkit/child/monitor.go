//go:build unix

package child

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	// PollInterval is the pause between two requests for a server's status.
	PollInterval = 50 * time.Millisecond

	progressInterval = 10 * time.Second
)

// A Member is a server of a cluster: a [*Server], or a pointer to a struct that embeds one.
type Member interface {
	comparable
	Current() *Child
	CheckAlive() error
}

// A Status is a member's answer to a [Poll], which the type must embed.
type Status interface {
	Polled() Poll
	Leads() (term uint64, isLeader bool)
}

// A Poll describes one status request: when it was sent, and to which process.
type Poll struct {
	At  time.Time
	Run *Child
}

// Polled returns p, and so lets a Monitor read the Poll in a [Status].
func (p Poll) Polled() Poll { return p }

// A Monitor polls the members of a cluster, keeps their latest statuses, and waits for conditions.
// It records the first failure, and every wait then returns an error. A Monitor's methods may be
// called from any goroutine.
type Monitor[M Member, S Status] struct {
	members        func() []M
	describe       func() string
	fresh, timeout time.Duration

	epoch  time.Time
	failed context.Context // canceled with the first failure as its cause
	fail   context.CancelCauseFunc
	group  sync.WaitGroup

	mu   sync.Mutex
	last map[M]S
}

// NewMonitor returns a Monitor whose clock starts now. A member counts as the leader only while its
// status is younger than fresh. A wait fails after the timeout, and its error includes the state of
// all members, which describe returns.
func NewMonitor[M Member, S Status](members func() []M, describe func() string, fresh, timeout time.Duration) *Monitor[M, S] {
	m := &Monitor[M, S]{members: members, describe: describe, fresh: fresh, timeout: timeout, epoch: time.Now(), last: map[M]S{}}
	m.failed, m.fail = context.WithCancelCause(context.Background())
	return m
}

// Now returns the time since the monitor was made.
func (m *Monitor[M, S]) Now() time.Duration { return time.Since(m.epoch) }

// Fail records err, unless it is nil or a failure has been recorded before.
func (m *Monitor[M, S]) Fail(err error) {
	if err != nil {
		m.fail(err)
	}
}

// Watch starts a goroutine that calls poll repeatedly, whenever the member is running, until ctx
// ends. If the member crashes, the Monitor records a failure.
func (m *Monitor[M, S]) Watch(ctx context.Context, member M, poll func(Poll)) {
	m.group.Go(func() {
		for ; ctx.Err() == nil; Sleep(ctx, PollInterval) {
			if err := member.CheckAlive(); err != nil {
				m.Fail(err)
				return
			}
			if p := (Poll{time.Now(), member.Current()}); p.Run != nil {
				poll(p)
			}
		}
	})
}

// Report starts a goroutine that prints a line of progress every progressInterval, until ctx ends.
func (m *Monitor[M, S]) Report(ctx context.Context, out io.Writer, line func() string) {
	m.group.Go(func() {
		for Sleep(ctx, progressInterval); ctx.Err() == nil; Sleep(ctx, progressInterval) {
			fmt.Fprintln(out, line())
		}
	})
}

// Finish waits for the goroutines of Watch and Report, whose context must have ended. It returns
// the run's error err together with the recorded failure.
func (m *Monitor[M, S]) Finish(err error) error {
	m.group.Wait()
	if failure := context.Cause(m.failed); failure != nil && !errors.Is(err, failure) {
		return errors.Join(failure, err)
	}
	return err
}

// Record makes s the member's latest status, and returns the one before.
func (m *Monitor[M, S]) Record(member M, s S) (old S) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old, m.last[member] = m.last[member], s
	return old
}

// Last returns the member's latest status, and whether that status comes from its current process.
func (m *Monitor[M, S]) Last(member M) (s S, up bool) {
	m.mu.Lock()
	s = m.last[member]
	m.mu.Unlock()
	run := s.Polled().Run
	return s, run != nil && run == member.Current()
}

// Leader returns the member with the highest term among those that recently reported being the
// leader. It returns nil if there is none.
func (m *Monitor[M, S]) Leader() (best M) {
	var highest uint64
	for _, member := range m.members() {
		s, up := m.Last(member)
		if term, isLeader := s.Leads(); up && isLeader && term > highest && time.Since(s.Polled().At) < m.fresh {
			best, highest = member, term
		}
	}
	return best
}

// Await waits until cond holds. It returns an error if the timeout expires, the Monitor records a
// failure, or ctx ends. The error includes the argument "what", which describes the condition.
func (m *Monitor[M, S]) Await(ctx context.Context, what string, cond func() bool) error {
	deadline := time.After(m.timeout)
	for !cond() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-m.failed.Done():
			return context.Cause(m.failed)
		case <-deadline:
			return fmt.Errorf("timed out after %v while waiting until %s\n%s", m.timeout, what, m.describe())
		case <-time.After(PollInterval / 2):
		}
	}
	return nil
}

// AwaitLeader waits until there is a leader other than the excluded members.
func (m *Monitor[M, S]) AwaitLeader(ctx context.Context, not ...M) (lead M, err error) {
	var nobody M
	err = m.Await(ctx, "there is a leader", func() bool {
		lead = m.Leader()
		return lead != nobody && !slices.Contains(not, lead)
	})
	return lead, err
}

// Sleep pauses for d, or until ctx ends.
func Sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
