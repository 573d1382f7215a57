package main

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/runnelmq/runnel/stream"
)

// name is the transactional id and the group of the bank.
const name = "bank"

// openingBalance is the balance with which an account is opened.
const openingBalance cents = 100_00

// perTransaction is how many transfers are applied together at most.
const perTransaction = 100

// A bank applies transfers. It has no state that a kill could lose: its table is built from committed records.
type bank struct {
	balances map[account]cents
	reader   stream.Consumer // of checking and savings, from their beginning on
}

// newBank creates topics and accounts unless they are there.
func newBank(ctx context.Context, client stream.Client, accounts int) (_ *bank, err error) {
	for topic, n := range partitions {
		if _, err := client.Admin().EnsureTopic(ctx, topic, stream.TopicConfig{Partitions: n}); err != nil {
			return nil, err
		}
	}
	p, err := client.NewProducer(ctx, stream.ProducerConfig{TransactionalID: name})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, p.Close(ctx)) }()
	b := &bank{balances: map[account]cents{}}
	if b.reader, err = reader(ctx, client, checking, savings); err != nil {
		return nil, err
	}
	if err := b.refresh(ctx); err != nil || len(b.balances) > 0 {
		return b, err
	}
	if err := open(ctx, p, accounts); err != nil {
		return nil, err
	}
	return b, b.refresh(ctx)
}

// open writes all opening balances or, if the program is killed meanwhile, none.
func open(ctx context.Context, p stream.Producer, accounts int) error {
	tx, err := p.Begin(ctx)
	if err != nil {
		return err
	}
	for i := range accounts {
		r := balanceRecord(accountOf(i), openingBalance)
		tx.Produce(ctx, &r, nil) // a failure here makes Commit fail
	}
	return tx.Commit(ctx)
}

// reader returns a consumer at the beginning of topics that sees what is committed and waits for nothing.
func reader(ctx context.Context, client stream.Client, topics ...string) (stream.Consumer, error) {
	return client.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: topics, Reset: stream.ResetEarliest, MaxWait: -1,
	})
}

// drain reads until there is nothing more.
func drain(ctx context.Context, c stream.Consumer, each func(r *stream.Record) error) error {
	for {
		rs, err := c.Poll(ctx, 10_000)
		if err != nil || len(rs) == 0 {
			return err
		}
		for i := range rs {
			if err := each(&rs[i]); err != nil {
				return err
			}
		}
	}
}

// refresh brings the table up to date.
func (b *bank) refresh(ctx context.Context) error {
	return drain(ctx, b.reader, func(r *stream.Record) error {
		a, balance, err := readBalance(r)
		if err == nil {
			b.balances[a] = balance
		}
		return err
	})
}

// run applies transfers until ctx ends.
func (b *bank) run(ctx context.Context, client stream.Client) error {
	return client.Process(ctx, stream.ProcessConfig{
		Producer:   stream.ProducerConfig{TransactionalID: name},
		Consumer:   stream.ConsumerConfig{Group: name, Topics: []string{transfers}},
		MaxRecords: perTransaction,
	}, b.apply)
}

// apply decides on transfers, as part of tx.
//
// The balances have to be those after all transfers before rs, and no others. They are: this process is the only member
// of the group, so it reads all partitions of the topic; every transaction commits balances together with how far the
// group has come; and Process begins a transaction when the one before has ended. So at this moment what readers of
// committed records see is what the transfers before rs have made of the balances, in the first call of a run as in
// every other. It is as right after a transaction that was aborted, whose transfers come again: its balances have never
// been in the table.
func (b *bank) apply(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
	if err := b.refresh(ctx); err != nil {
		return fmt.Errorf("reading balances: %w", err)
	}
	now := maps.Clone(b.balances) // as this transaction sees them
	for i := range rs {
		t, err := readTransfer(&rs[i])
		if err != nil {
			return err
		}
		transfer, outcome := idOf(&rs[i]), refused
		if t.allowed(now) {
			outcome = applied
			now[t.From] -= t.Amount
			now[t.To] += t.Amount
			for _, a := range []account{t.From, t.To} {
				r := balanceRecord(a, now[a], transfer)
				tx.Produce(ctx, &r, nil)
			}
		}
		r := outcomeRecord(transfer, outcome)
		tx.Produce(ctx, &r, nil) // a failure here makes Process abort and call again
	}
	return nil
}
