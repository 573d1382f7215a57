package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/dustin/go-humanize"

	"github.com/runnelmq/runnel/stream"
)

// errAudit means that something was lost, duplicated, or does not follow from the transfers.
var errAudit = errors.New("the audit failed")

// A report is what an audit has found to be right.
type report struct {
	accounts         int
	sum              cents
	applied, refused int
	waiting          int // transfers that are not decided on yet
}

func (r report) String() string {
	if r.accounts == 0 {
		return "the bank is not open yet"
	}
	return fmt.Sprintf("%s transfers applied, %s refused, %s waiting; %d accounts have %v in all",
		humanize.Comma(int64(r.applied)), humanize.Comma(int64(r.refused)), humanize.Comma(int64(r.waiting)), r.accounts, r.sum)
}

// A statement is one balance of an account.
type statement struct {
	balance cents
	after   string // the transfer; "": the opening
}

// books are what a reader of committed records sees of the bank.
type books struct {
	transfers map[id]transfer
	outcomes  []stream.Record
	accounts  map[account][]statement
	committed map[int32]int64 // the group's committed offset in each partition of transfers
}

// audit replays all outcomes in order and checks the balances after every single transfer, so the total is verified at
// every step.
func audit(ctx context.Context, client stream.Client) (report, error) {
	b, err := readBooks(ctx, client)
	if err != nil {
		return report{}, err
	}
	r, err := b.replay()
	if err != nil {
		return report{}, fmt.Errorf("%w: %w", errAudit, err)
	}
	return r, nil
}

func readBooks(ctx context.Context, client stream.Client) (*books, error) {
	b := &books{transfers: map[id]transfer{}, accounts: map[account][]statement{}, committed: map[int32]int64{}}
	infos, err := client.Admin().Groups(ctx, name)
	if errors.Is(err, stream.ErrUnknownGroup) {
		infos, err = nil, nil // killed before the group existed
	}
	if err != nil {
		return nil, err
	}
	for _, info := range infos {
		for tp, o := range info.Offsets {
			b.committed[tp.Partition] = o.Offset
		}
	}
	topics, err := client.Admin().Topics(ctx)
	if err != nil {
		return nil, err
	}
	for _, t := range topics { // a run that was killed early has not created all of them
		if err := b.read(ctx, client, t.Name); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// read takes all records of a topic.
func (b *books) read(ctx context.Context, client stream.Client, topic string) (err error) {
	c, err := reader(ctx, client, topic)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	return drain(ctx, c, func(r *stream.Record) error {
		if err := b.add(r); err != nil {
			return fmt.Errorf("%w: %w", errAudit, err)
		}
		return nil
	})
}

func (b *books) add(r *stream.Record) error {
	switch r.Topic {
	case transfers:
		t, err := readTransfer(r)
		b.transfers[idOf(r)] = t
		return err
	case outcomes:
		b.outcomes = append(b.outcomes, *r)
		return nil
	}
	a, balance, err := readBalance(r)
	s := statement{balance: balance}
	for _, h := range r.Headers {
		s.after = string(h.Value)
	}
	b.accounts[a] = append(b.accounts[a], s)
	return err
}

// replay uses up the books; what is left of them, or missing, is an error.
func (b *books) replay() (r report, err error) {
	balances := map[account]cents{}
	for a := range b.accounts {
		if err := b.next(a, statement{balance: openingBalance}); err != nil {
			return r, err
		}
		balances[a] = openingBalance
	}
	decided := map[int32]int64{} // in each partition of transfers
	for i := range b.outcomes {
		o := &b.outcomes[i]
		n, err := readID(o.Key)
		if err != nil {
			return r, err
		}
		if next := decided[n.partition]; n.offset != next {
			return r, fmt.Errorf("the outcome of %v where that of offset %d has to come: one was lost, or has come twice",
				n, next)
		}
		decided[n.partition]++
		t, ok := b.transfers[n]
		if !ok {
			return r, fmt.Errorf("an outcome of %v, which is not there", n)
		}
		outcome := refused
		if t.allowed(balances) {
			outcome = applied
		}
		if string(o.Value) != outcome {
			return r, fmt.Errorf("%v was %s, and should be %s: %v has %v, the amount is %v",
				n, o.Value, outcome, t.From, balances[t.From], t.Amount)
		}
		if outcome == refused {
			r.refused++
			continue
		}
		r.applied++
		balances[t.From] -= t.Amount
		balances[t.To] += t.Amount
		for _, a := range []account{t.From, t.To} {
			if err := b.next(a, statement{balances[a], n.String()}); err != nil {
				return r, err
			}
		}
	}
	for a, left := range b.accounts {
		if len(left) > 0 {
			return r, fmt.Errorf("%v has a balance of %v after %q, which no outcome is there for",
				a, left[0].balance, left[0].after)
		}
		r.sum += balances[a]
	}
	for p := range int32(partitions[transfers]) {
		if b.committed[p] != decided[p] {
			return r, fmt.Errorf("the group has come to offset %d of partition %d, and there are outcomes of %d transfers",
				b.committed[p], p, decided[p])
		}
	}
	r.accounts, r.waiting = len(balances), len(b.transfers)-len(b.outcomes)
	if want := openingBalance * cents(r.accounts); r.sum != want {
		return r, fmt.Errorf("%d accounts have %v in all, and had %v in the beginning", r.accounts, r.sum, want)
	}
	return r, nil
}

// next takes the next balance of an account, which has to be this one.
func (b *books) next(a account, want statement) error {
	left := b.accounts[a]
	if len(left) == 0 {
		return fmt.Errorf("the balance of %v after %q is missing: %v", a, want.after, want.balance)
	}
	if left[0] != want {
		return fmt.Errorf("%v has %v after %q, and should have %v after %q",
			a, left[0].balance, left[0].after, want.balance, want.after)
	}
	b.accounts[a] = left[1:]
	return nil
}
