package raftstate_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

var ledger = raftstate.New[Ledger]("ledger", raftstate.Commands{"open": Open{}, "transfer": Transfer{}, "standing-order": StandingOrder{}})

var (
	ErrExists    = raftstate.NewRejection("exists", "the account exists")
	ErrNoAccount = raftstate.NewRejection("no-account", "no such account")
	ErrOverdrawn = raftstate.NewRejection("overdrawn", "the balance is too low")
)

type Ledger struct {
	Accounts raftstate.Map[string, Account]
}

type Account struct {
	Balance   int64
	Statement raftstate.Map[int64, Posting] // A slice would be copied at each access.
}

type Posting struct {
	Time   time.Time
	Amount int64
}

// post changes one account.
func (l *Ledger) post(name string, amount int64, tx *raftstate.Tx) error {
	account, ok := l.Accounts.Get(name)
	switch {
	case !ok:
		return fmt.Errorf("%s: %w", name, ErrNoAccount)
	case account.Balance+amount < 0:
		return fmt.Errorf("%s: %w", name, ErrOverdrawn)
	}
	account.Balance += amount
	account.Statement.Set(int64(account.Statement.Len()), Posting{tx.Time, amount})
	l.Accounts.Set(name, account)
	return nil
}

// Open opens an account with a first deposit.
type Open struct {
	Name    string
	Deposit int64
}

func (c Open) Apply(l *Ledger, tx *raftstate.Tx) (struct{}, error) {
	if _, ok := l.Accounts.Get(c.Name); ok {
		return struct{}{}, ErrExists
	}
	l.Accounts.Set(c.Name, Account{})
	return struct{}{}, l.post(c.Name, c.Deposit, tx)
}

// Transfer moves money. If one posting fails, the other is dropped too.
type Transfer struct {
	From, To string
	Amount   int64
}

func (c Transfer) Apply(l *Ledger, tx *raftstate.Tx) (struct{}, error) {
	if c.Amount <= 0 || c.Amount > math.MaxInt32 {
		return struct{}{}, fmt.Errorf("cannot transfer %d", c.Amount)
	}
	return struct{}{}, errors.Join(l.post(c.From, -c.Amount, tx), l.post(c.To, c.Amount, tx))
}

// StandingOrder repeats a transfer. It only sets timers, so it outlasts a transfer that fails.
type StandingOrder struct {
	Name     string
	Every    time.Duration
	Transfer Transfer
}

func (c StandingOrder) Apply(_ *Ledger, tx *raftstate.Tx) (struct{}, error) {
	tx.After("order/"+c.Name, c.Every, c)
	tx.After("transfer/"+c.Name, 0, c.Transfer)
	return struct{}{}, nil
}

// A ledger shows transactions, rejections, and a recurring job.
func Example_ledger() {
	ctx := context.Background()
	replica := openInMemory(ledger)
	defer replica.Node.Shutdown(ctx)

	_, err := raftstate.Call(ctx, replica, Open{"ann", 100})
	check(err)
	_, err = raftstate.Call(ctx, replica, Transfer{"ann", "bob", 30})
	fmt.Println(err, errors.Is(err, ErrNoAccount))

	_, err = raftstate.Call(ctx, replica, StandingOrder{"rent", 5 * time.Millisecond, Transfer{"ann", "bob", 40}})
	check(err)
	_, err = raftstate.Call(ctx, replica, Open{"bob", 0})
	check(err)
	l, err := replica.Wait(ctx, func(l Ledger) bool { bob, _ := l.Accounts.Get("bob"); return bob.Balance >= 80 })
	check(err)
	ann, _ := l.Accounts.Get("ann")
	for _, posting := range ann.Statement.All() {
		fmt.Println(posting.Amount)
	}
	// Output:
	// bob: no such account true
	// 100
	// -40
	// -40
}
