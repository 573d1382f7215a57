package interop

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file has the services of TestTorture for what a user has to ask for, and for causes that are easily mistaken.

var startsAtTheEnd = kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd())

var servicesOnRequest = []tortured{
	{name: "franz-go/checks-orders", run: checksOrders(skipsOrder), ask: askForAll},
	{name: "kafka-go/first-start", run: kafkaGoService(true, kafkago.RequireAll), ask: askForFirstStart},
	{name: "franz-go/commits-its-start", run: commitsItsStart, ask: askForFirstStart},

	{name: "franz-go/overtakes", run: withFranz(overtakes, manual), ask: askForOrder, finding: "changes the order.*likely cause: The earlier"},
	{name: "franz-go/skips-poll", run: checksOrders(skipsPoll), ask: askForBadRecords, finding: loses + ".*whole batch"},
	{name: "franz-go/exits-at-garbage", run: checksOrders(exits), ask: askForBadRecords, finding: "gets stuck.*gets the bad record again"},
	{
		name: "franz-go/starts-at-the-end", run: withFranz(commitsLast, manual, startsAtTheEnd), ask: askForFirstStart,
		finding: loses + ".*earliest",
	},
	{name: "sarama/starts-at-the-end", run: saramaService{}.run, ask: askForFirstStart, finding: loses + ".*earliest"},
	{name: "franz-go/counts-twice", run: countsTwice(), finding: "writes other records.*counted a record twice"},
	{name: "franz-go/commits-after-refusal", run: ignoresErrorsInTransaction, finding: loses + ".*committed a transaction without it"},
}

// askForOrder gives the orders to two customers in turn.
func askForOrder(s *streamtest.Service) {
	for i, order := range s.Input["orders"] {
		s.InputRecords = append(s.InputRecords, stream.Record{Topic: "orders", Key: fmt.Append(nil, "customer ", i%2), Value: []byte(order)})
	}
	s.Input, s.Ordered = nil, true
}

// The faults in the input are tried first, so these two leave out all others.
func askForBadRecords(s *streamtest.Service) { s.BadRecords, s.MaxRuns = true, 9 }
func askForFirstStart(s *streamtest.Service) { s.FirstStart, s.MaxRuns = true, 1 }

func askForAll(s *streamtest.Service) {
	askForOrder(s)
	s.BadRecords, s.FirstStart = true, true
}

var errBadOrder = errors.New("this is no order")

func billCustomer(ctx context.Context, c *kgo.Client, order *kgo.Record) error {
	if !strings.HasPrefix(string(order.Value), "order") {
		return errBadOrder
	}
	return c.ProduceSync(ctx, kgo.KeySliceRecord(order.Key, invoiceFor(order.Value))).FirstErr()
}

// What a service does with a bad order.
const (
	skipsOrder = iota
	skipsPoll
	exits
)

func checksOrders(reaction int) serviceFunc {
	return withFranz(func(ctx context.Context, c *kgo.Client) error {
		orders := c.PollRecords(ctx, 3).Records()
		for _, order := range orders {
			err := billCustomer(ctx, c, order)
			isBad := errors.Is(err, errBadOrder)
			if isBad && reaction == skipsPoll {
				break
			}
			if err != nil && (!isBad || reaction == exits) {
				return err
			}
		}
		return c.CommitRecords(ctx, orders...)
	}, manual)
}

// overtakes loses nothing, but its workers do not wait for each other. They finish in order unless one fails.
func overtakes(ctx context.Context, c *kgo.Client) error {
	orders := c.PollRecords(ctx, 3).Records()
	errs := make([]error, len(orders))
	var workers sync.WaitGroup
	for i, order := range orders {
		workers.Go(func() {
			time.Sleep(time.Duration(i) * 500 * time.Millisecond)
			errs[i] = billCustomer(ctx, c, order)
		})
	}
	workers.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return c.CommitRecords(ctx, orders...)
}

// commitsItsStart begins at the newest offset, and is correct because it commits that offset before it reads.
func commitsItsStart(ctx context.Context, addr string) error {
	c, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		return err
	}
	defer c.Close()
	admin := kadm.NewClient(c)
	committed, err := admin.FetchOffsets(ctx, "billing")
	if err != nil {
		return err
	}
	if len(committed) == 0 {
		ends, err := admin.ListEndOffsets(ctx, "orders")
		if err != nil {
			return err
		}
		if err := admin.CommitAllOffsets(ctx, "billing", ends.Offsets()); err != nil {
			return err
		}
	}
	return withFranz(commitsLast, manual, startsAtTheEnd)(ctx, addr)
}

// countsTwice numbers its invoices with a counter that is durable, but does not commit together with the offsets.
func countsTwice() serviceFunc {
	var counter streamtest.State[int]
	return withFranz(func(ctx context.Context, c *kgo.Client) error {
		orders := c.PollRecords(ctx, 2).Records()
		for range orders {
			var number int
			if err := counter.Do(ctx, func(n *int) { *n++; number = *n }); err != nil {
				return err
			}
			if err := c.ProduceSync(ctx, kgo.StringRecord(fmt.Sprint("invoice ", number))).FirstErr(); err != nil {
				return err
			}
		}
		return c.CommitRecords(ctx, orders...)
	}, manual)
}

// ignoresErrorsInTransaction commits each transaction, also if a write in it has failed.
func ignoresErrorsInTransaction(ctx context.Context, addr string) error {
	return withFranz(func(ctx context.Context, c *kgo.Client) error {
		orders := c.PollRecords(ctx, 2).Records()
		if len(orders) == 0 {
			return nil
		}
		if err := c.BeginTransaction(); err != nil {
			return err
		}
		for _, order := range orders {
			_ = bill(ctx, c, order)
		}
		if err := sendWithoutMember(ctx, c, orders[len(orders)-1]); err != nil {
			return err
		}
		return c.EndTransaction(ctx, kgo.TryCommit)
	}, kgo.TransactionalID(rand.Text()), kgo.FetchIsolationLevel(kgo.ReadCommitted()))(ctx, addr)
}
