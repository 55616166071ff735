package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	numAccounts  = 1000
	retryTimeout = 10 * time.Second // How long a client repeats a request.
)

// paymentClients pay into random accounts, and record the balances that the service should then
// have. mu guards the fields below it. slowestPayment includes the time of retries, and lastFailure
// is the error of the last payment that was given up.
type paymentClients struct {
	deployment *deployment
	goroutines sync.WaitGroup
	isStopped  atomic.Bool

	mu             sync.Mutex
	wantBalances   [numAccounts]int
	numPayments    int
	slowestPayment time.Duration
	lastFailure    error
}

// startClients starts eight goroutines that pay into random accounts until they are stopped.
func startClients(ctx context.Context, d *deployment) *paymentClients {
	c := &paymentClients{deployment: d}
	for range 8 {
		c.goroutines.Go(func() {
			for !c.isStopped.Load() && sleep(ctx, 40*time.Millisecond) {
				c.pay(ctx, rand.N(numAccounts), 1+rand.N(100))
			}
		})
	}
	return c
}

// pay posts an amount to an account, and adds it to the expected balance. One payment in ten is
// sent twice with the same idempotency key, as by a client that has lost the answer.
func (c *paymentClients) pay(ctx context.Context, account, amount int) {
	path, began := fmt.Sprintf("/accounts/%d?amount=%d&key=%x", account, amount, rand.Uint64()), time.Now()
	_, err := c.requestWithRetries(ctx, "POST", path)
	took := time.Since(began)
	if err == nil && rand.N(10) == 0 {
		_, err = c.requestWithRetries(ctx, "POST", path)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wantBalances[account] += amount
	c.numPayments, c.slowestPayment = c.numPayments+1, max(c.slowestPayment, took)
	if err != nil {
		c.lastFailure = err
	}
}

// requestWithRetries sends a request to random hosts, also to dead ones, until one succeeds. It
// returns the body of the response, or the last error once retryTimeout has passed.
func (c *paymentClients) requestWithRetries(ctx context.Context, method, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, retryTimeout)
	defer cancel()
	for {
		body, err := sendRequest(ctx, method, c.deployment.hosts[rand.N(len(c.deployment.hosts))].url()+path, "")
		if err == nil || !sleep(ctx, 20*time.Millisecond) {
			return body, err
		}
	}
}

// stopAndCheckBalances stops the clients, and returns an error if a payment has failed or a balance
// is not the expected one.
func (c *paymentClients) stopAndCheckBalances(ctx context.Context) error {
	c.isStopped.Store(true)
	c.goroutines.Wait()
	if c.lastFailure != nil {
		return fmt.Errorf("a payment has failed for %v: %w", retryTimeout, c.lastFailure)
	}
	for account, want := range c.wantBalances {
		if got, err := c.requestWithRetries(ctx, "GET", fmt.Sprint("/accounts/", account)); err != nil {
			return err
		} else if got != fmt.Sprint(want) {
			return fmt.Errorf("the account %d has %s, and should have %d", account, got, want)
		}
	}
	log.Printf("All %d balances are right. None of %d payments has failed, and the slowest took %v.",
		numAccounts, c.numPayments, c.slowestPayment.Round(time.Millisecond))
	return nil
}
