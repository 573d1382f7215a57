package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/stream"
)

// bankIn returns the config of a bank in dir whose run makes n transfers.
func bankIn(dir string, n int) *config {
	return &config{dir: dir, accounts: 5, transfers: n, seed: 1}
}

// serve runs the bank in this process.
func serve(t *testing.T, dir string, n int) report {
	t.Helper()
	r, _, err := bankIn(dir, n).runOnce(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// with opens the engine of a bank.
func with(t *testing.T, dir string, do func(eng *stream.Engine)) {
	t.Helper()
	eng, err := stream.Open(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	do(eng)
	if err := eng.Close(); err != nil {
		t.Fatal(err)
	}
}

// forge appends a record outside any transaction.
func forge(t *testing.T, dir string, r stream.Record) {
	t.Helper()
	with(t, dir, func(eng *stream.Engine) {
		p, err := eng.NewProducer(t.Context(), stream.ProducerConfig{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := p.ProduceSync(t.Context(), &r); err != nil {
			t.Fatal(err)
		}
	})
}

func wantAuditFails(t *testing.T, dir string) {
	t.Helper()
	with(t, dir, func(eng *stream.Engine) {
		r, err := audit(t.Context(), eng)
		t.Log(err)
		if !errors.Is(err, errAudit) {
			t.Errorf("%v, %v, want %v", r, err, errAudit)
		}
	})
}

// A run creates and decides all its transfers, the next run adds to them, and a run of zero transfers changes nothing.
// Some transfers are refused, so balances matter.
func TestRuns(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "bank")
	total := 0
	for _, n := range []int{0, 1, 700, 0, 300} {
		total += n
		r := serve(t, dir, n)
		if r.accounts != 5 || r.sum != 5*openingBalance || r.applied+r.refused != total || r.waiting != 0 {
			t.Errorf("after %d transfers: %v", total, r)
		}
		if total > 1 && (r.refused == 0 || r.applied == 0) {
			t.Errorf("all or none of %d transfers are refused: %v", total, r)
		}
	}
	var out bytes.Buffer
	if err := bankIn(dir, 10).run(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		dir, "-seed 1", "10 more transfers took ", "exactly once: ", "5 accounts have 500.00 in all",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in %q", want, out.String())
		}
	}
}

// An existing bank keeps its accounts.
func TestAccountsStay(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "bank")
	serve(t, dir, 10)
	c := bankIn(dir, 10)
	c.accounts = 50
	if r, _, err := c.runOnce(t.Context()); err != nil || r.accounts != 5 {
		t.Errorf("%v, %v", r, err)
	}
}

// flakyClient is an engine whose Process loses one transaction in three, after the bank has done its part.
type flakyClient struct {
	stream.Client
	calls, failed int
}

func (c *flakyClient) Process(
	ctx context.Context, pc stream.ProcessConfig, fn func(context.Context, stream.Txn, []stream.Record) error,
) error {
	return c.Client.Process(ctx, pc, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		err := fn(ctx, tx, rs)
		if c.calls++; err == nil && c.calls%3 == 1 {
			c.failed++
			err = fmt.Errorf("%w: a test wants that", stream.ErrTxnAborted)
		}
		return err
	})
}

// The transfers of an aborted transaction are redelivered, and its balance changes are discarded (D1, D5).
func TestAbortedTransactionsChangeNothing(t *testing.T) {
	longOnly(t, "slow")
	dir := filepath.Join(t.TempDir(), "bank")
	with(t, dir, func(eng *stream.Engine) {
		c := &flakyClient{Client: eng}
		if err := bankIn(dir, 500).serve(t.Context(), c); err != nil {
			t.Fatal(err)
		}
		r, err := audit(t.Context(), eng)
		if err != nil || r.applied+r.refused != 500 || c.failed == 0 {
			t.Errorf("%d transactions of %d aborted: %v, %v", c.failed, c.calls, r, err)
		}
	})
}

// The audit does not see an open transaction. Nor does the next run, which aborts it (D1).
func TestOpenTransactionIsNotSeen(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "bank")
	before := serve(t, dir, 100)
	with(t, dir, func(eng *stream.Engine) {
		p, err := eng.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: name})
		if err != nil {
			t.Fatal(err)
		}
		tx, err := p.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range []stream.Record{balanceRecord(accountOf(0), 1), outcomeRecord(id{}, applied)} {
			if _, err := tx.ProduceSync(t.Context(), &r); err != nil {
				t.Fatal(err)
			}
		}
		if r, err := audit(t.Context(), eng); err != nil || r != before {
			t.Errorf("%v, %v, want %v", r, err, before)
		}
		if err := bankIn(dir, 100).serve(t.Context(), eng); err != nil {
			t.Fatal(err)
		}
		if r, err := audit(t.Context(), eng); err != nil || r.applied+r.refused != 200 {
			t.Errorf("%v, %v", r, err)
		}
		if err := tx.Commit(t.Context()); !errors.Is(err, stream.ErrFenced) {
			t.Errorf("the one of before commits: %v", err)
		}
	})
}

// An audit of the directory finds forged records.
func TestForgedRecordsAreFound(t *testing.T) {
	longOnly(t, "slow")
	tmp := t.TempDir()
	for name, r := range map[string]stream.Record{
		"a balance":                     balanceRecord(accountOf(1), openingBalance),
		"a balance after a transfer":    balanceRecord(accountOf(1), openingBalance, id{0, 0}),
		"an account":                    balanceRecord(accountOf(7), openingBalance-1),
		"an outcome twice":              outcomeRecord(id{0, 0}, applied),
		"an outcome of no transfer":     outcomeRecord(id{0, 1 << 40}, refused),
		"an outcome of something else":  {Topic: outcomes, Key: []byte("x"), Value: []byte(applied)},
		"a balance that is no number":   {Topic: savings, Key: []byte(accountOf(1)), Value: []byte("x")},
		"an account in the wrong topic": {Topic: savings, Key: []byte(accountOf(0)), Value: []byte("1")},
	} {
		dir := filepath.Join(tmp, strings.ReplaceAll(name, " ", "-"))
		serve(t, dir, 50)
		forge(t, dir, r)
		wantAuditFails(t, dir)
	}
	// A transfer that is not decided yet passes the audit.
	dir := filepath.Join(tmp, "transfer")
	serve(t, dir, 50)
	r, err := transfer{From: accountOf(0), To: accountOf(1), Amount: 1}.record()
	if err != nil {
		t.Fatal(err)
	}
	forge(t, dir, r)
	with(t, dir, func(eng *stream.Engine) {
		if r, err := audit(t.Context(), eng); err != nil || r.waiting != 1 {
			t.Errorf("%v, %v", r, err)
		}
	})
}

// The audit finds lost, duplicated, swapped or modified records in every part of the books.
func TestWrongBooksAreFound(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "bank")
	serve(t, dir, 60)
	var right *books
	with(t, dir, func(eng *stream.Engine) {
		var err error
		if right, err = readBooks(t.Context(), eng); err != nil {
			t.Fatal(err)
		}
	})
	clone := func() *books {
		b := *right
		b.transfers, b.accounts, b.committed = maps.Clone(b.transfers), maps.Clone(b.accounts), maps.Clone(b.committed)
		for a, s := range b.accounts {
			b.accounts[a] = slices.Clone(s)
		}
		b.outcomes = slices.Clone(b.outcomes)
		return &b
	}
	if r, err := clone().replay(); err != nil || r.applied+r.refused != 60 {
		t.Fatalf("%v, %v", r, err)
	}
	a := accountOf(0)
	for name, spoil := range map[string]func(b *books){
		"the last outcome is lost":        func(b *books) { b.outcomes = b.outcomes[:59] },
		"an outcome is lost":              func(b *books) { b.outcomes = slices.Delete(b.outcomes, 5, 6) },
		"an outcome comes twice":          func(b *books) { b.outcomes = slices.Insert(b.outcomes, 5, b.outcomes[5]) },
		"outcomes are exchanged":          func(b *books) { b.outcomes[5], b.outcomes[50] = b.outcomes[50], b.outcomes[5] },
		"refused and should not be":       func(b *books) { b.change(applied, refused) },
		"applied and should not be":       func(b *books) { b.change(refused, applied) },
		"a transfer is lost":              func(b *books) { delete(b.transfers, id{1, 3}) },
		"the last balance is lost":        func(b *books) { b.accounts[a] = b.accounts[a][:len(b.accounts[a])-1] },
		"a balance is lost":               func(b *books) { b.accounts[a] = slices.Delete(b.accounts[a], 1, 2) },
		"a balance comes twice":           func(b *books) { b.accounts[a] = slices.Insert(b.accounts[a], 1, b.accounts[a][1]) },
		"a cent is missing":               func(b *books) { b.accounts[a][2].balance-- },
		"a balance of another transfer":   func(b *books) { b.accounts[a][2].after = b.accounts[a][1].after },
		"an account is lost":              func(b *books) { delete(b.accounts, a) },
		"an account comes from nowhere":   func(b *books) { b.accounts[accountOf(9)] = []statement{{balance: 1}} },
		"the group has committed less":    func(b *books) { b.committed[1]-- },
		"the group has committed more":    func(b *books) { b.committed[0]++ },
		"the group has committed nothing": func(b *books) { clear(b.committed) },
	} {
		b := clone()
		spoil(b)
		if r, err := b.replay(); err == nil {
			t.Errorf("%s: %v", name, r)
		} else {
			t.Logf("%s: %v", name, err)
		}
	}
}

// change modifies the first matching outcome.
func (b *books) change(from, to string) {
	i := slices.IndexFunc(b.outcomes, func(r stream.Record) bool { return string(r.Value) == from })
	b.outcomes[i].Value = []byte(to)
}

// No account pays more than its balance or a negative amount, and no money disappears.
func TestAllowed(t *testing.T) {
	balances := map[account]cents{"checking/0": 100, "savings/1": 0}
	for _, c := range []struct {
		t    transfer
		want bool
	}{
		{transfer{"checking/0", "savings/1", 99}, true},
		{transfer{"checking/0", "savings/1", 100}, true},
		{transfer{"checking/0", "savings/1", 101}, false},
		{transfer{"checking/0", "savings/1", 0}, false},
		{transfer{"checking/0", "savings/1", -1}, false},
		{transfer{"savings/1", "checking/0", 1}, false},
		{transfer{"checking/0", "checking/0", 1}, false},
		{transfer{"checking/0", "savings/3", 1}, false},
		{transfer{"checking/2", "savings/1", 1}, false},
	} {
		if got := c.t.allowed(balances); got != c.want {
			t.Errorf("%+v: %v", c.t, got)
		}
	}
}

// Amounts print with two decimals, thousands separators and their sign.
func TestCents(t *testing.T) {
	for c, want := range map[cents]string{0: "0.00", 7: "0.07", 100: "1.00", 123456789: "1,234,567.89", -105: "-1.05"} {
		if got := c.String(); got != want {
			t.Errorf("%d: %q, want %q", int64(c), got, want)
		}
	}
}
