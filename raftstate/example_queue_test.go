package raftstate_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

var queue = raftstate.New[Queue]("queue", raftstate.Commands{"push": Push{}, "take": Take{}, "finish": Finish{}})

var (
	ErrEmpty = raftstate.NewRejection("empty", "no job is ready")
	ErrLate  = raftstate.NewRejection("late", "the attempt is over")
)

type Queue struct {
	Ready, Running raftstate.Map[uint64, Job] // The jobs by ID, which is their order of arrival.
}

type Job struct {
	ID      uint64
	Attempt int64
	Task    string
}

// Push adds a job, and returns its ID.
type Push struct{ Task string }

func (c Push) Apply(q *Queue, tx *raftstate.Tx) (uint64, error) {
	q.Ready.Set(tx.Index, Job{ID: tx.Index, Task: c.Task})
	return tx.Index, nil
}

// Take hands out the oldest job, which returns to the queue unless it is finished in time.
type Take struct{ Timeout time.Duration }

func (c Take) Apply(q *Queue, tx *raftstate.Tx) (Job, error) {
	for id, job := range q.Ready.All() {
		job.Attempt++
		q.Ready.Delete(id)
		q.Running.Set(id, job)
		tx.After(fmt.Sprint(id), c.Timeout, Finish{ID: id, Attempt: job.Attempt, Failed: true})
		return job, nil
	}
	return Job{}, ErrEmpty
}

// Finish ends an attempt.
type Finish struct {
	ID      uint64
	Attempt int64
	Failed  bool
}

func (c Finish) Apply(q *Queue, tx *raftstate.Tx) (struct{}, error) {
	job, ok := q.Running.Get(c.ID)
	if !ok || job.Attempt != c.Attempt {
		return struct{}{}, ErrLate
	}
	q.Running.Delete(c.ID)
	tx.Cancel(fmt.Sprint(c.ID))
	if c.Failed {
		q.Ready.Set(c.ID, job)
	}
	return struct{}{}, nil
}

// nextJob blocks until it has taken a job. Another worker may be faster after each wakeup.
func nextJob(ctx context.Context, replica *raftstate.Replica[Queue], timeout time.Duration) (Job, error) {
	for {
		if _, err := replica.Wait(ctx, func(q Queue) bool { return q.Ready.Len() > 0 }); err != nil {
			return Job{}, err
		}
		if job, err := raftstate.Call(ctx, replica, Take{timeout}); !errors.Is(err, ErrEmpty) {
			return job, err
		}
	}
}

// A job queue shows timeouts, and workers that block.
func Example_queue() {
	ctx := context.Background()
	replica := openInMemory(queue)
	defer replica.Node.Shutdown(ctx)

	_, err := raftstate.Call(ctx, replica, Push{"send the mail"})
	check(err)
	slow, err := nextJob(ctx, replica, 10*time.Millisecond)
	check(err)
	fast, err := nextJob(ctx, replica, time.Hour)
	check(err)
	for _, job := range []Job{slow, fast} {
		_, err := raftstate.Call(ctx, replica, Finish{ID: job.ID, Attempt: job.Attempt})
		fmt.Println(job.Task, job.Attempt, err)
	}
	// Output:
	// send the mail 1 the attempt is over
	// send the mail 2 <nil>
}
