package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// runOnce runs the bank until all transfers are decided on, audits it, and says how long the first took.
func (c *config) runOnce(ctx context.Context) (r report, took time.Duration, err error) {
	eng, err := stream.Open(c.dir, nil)
	if err != nil {
		return report{}, 0, err
	}
	// Close ends producers and consumers too, and makes everything durable.
	defer func() { err = errors.Join(err, eng.Close()) }()
	begun := time.Now()
	if err := c.serve(ctx, eng); err != nil {
		return report{}, 0, err
	}
	took = time.Since(begun)
	r, err = audit(ctx, eng)
	return r, took, err
}

// serve runs customers and bank concurrently.
func (c *config) serve(ctx context.Context, client stream.Client) error {
	b, err := newBank(ctx, client, c.accounts)
	if err != nil {
		return err
	}
	people, err := newCustomers(ctx, client, len(b.balances), rand.New(rand.NewPCG(c.seed, 0)))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() {
		defer cancel() // customers need not wait for a bank that has failed
		served <- b.run(ctx, client)
	}()
	err = people.run(ctx, c.transfers)
	cancel()
	if failed := <-served; !errors.Is(failed, context.Canceled) {
		return failed
	}
	return err
}
