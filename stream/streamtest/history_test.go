package streamtest_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// liar is a client that breaks the promise that lie names.
type liar struct {
	stream.Client
	lie string
}

func (l liar) NewProducer(ctx context.Context, c stream.ProducerConfig) (stream.Producer, error) {
	if l.lie == "forgets sequences" && c.Name != "" {
		c.Name += time.Now().Format("150405")
	}
	p, err := l.Client.NewProducer(ctx, c)
	return lyingProducer{p, l}, err
}

func (l liar) NewConsumer(ctx context.Context, c stream.ConsumerConfig) (stream.Consumer, error) {
	switch l.lie {
	case "shows aborted records":
		c.Isolation = stream.ReadUncommitted
	case "shares a partition", "forgets commits":
		c.Group += time.Now().Format("150405")
	}
	co, err := l.Client.NewConsumer(ctx, c)
	return lyingConsumer{co, l.lie}, err
}

func (l liar) NewQueue(ctx context.Context, c stream.QueueConfig) (stream.Queue, error) {
	q, err := l.Client.NewQueue(ctx, c)
	return &lyingQueue{Queue: q, lie: l.lie}, err
}

func (l liar) Process(
	ctx context.Context, c stream.ProcessConfig, fn func(context.Context, stream.Txn, []stream.Record) error,
) error {
	if l.lie == "processes again" {
		_ = l.Admin().DeleteGroup(ctx, c.Consumer.Group)
	}
	return l.Client.Process(ctx, c, fn)
}

type lyingProducer struct {
	stream.Producer
	l liar
}

func (p lyingProducer) Produce(ctx context.Context, r *stream.Record, fn func(stream.Receipt, error)) {
	receipt, err := p.Producer.ProduceSync(ctx, r)
	fn(receipt, err)
	if p.l.lie == "calls back twice" {
		fn(receipt, err)
	}
}

func (p lyingProducer) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	switch p.l.lie {
	case "drops a record":
		return stream.Receipt{Topic: r.Topic, Offset: 3, Acks: stream.AcksSynced}, nil
	case "writes twice":
		_, _ = p.Producer.ProduceSync(ctx, r)
	case "writes what it refuses":
		_, _ = p.Producer.ProduceSync(ctx, r)
		return stream.Receipt{}, stream.ErrDiskFull
	}
	return p.Producer.ProduceSync(ctx, r)
}

func (p lyingProducer) ProduceAll(
	ctx context.Context, rs []stream.Record, _ []stream.Result,
) (out []stream.Result, _ error) {
	if p.l.lie == "writes backwards" {
		slices.Reverse(rs)
		defer func() { slices.Reverse(out) }()
	}
	return p.Producer.ProduceAll(ctx, rs, nil)
}

func (p lyingProducer) Begin(ctx context.Context) (stream.Txn, error) {
	tx, err := p.Producer.Begin(ctx)
	return &lyingTxn{tx, p}, err
}

type lyingTxn struct {
	stream.Txn
	p lyingProducer
}

func (tx *lyingTxn) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if tx.p.l.lie == "commits a part" {
		_ = tx.Txn.Abort(ctx)
		tx.Txn, _ = tx.p.Producer.Begin(ctx)
	}
	return tx.Txn.ProduceSync(ctx, r)
}

func (tx *lyingTxn) Commit(ctx context.Context) error {
	if tx.p.l.lie == "aborts for Commit" {
		return tx.Txn.Abort(ctx)
	}
	return tx.Txn.Commit(ctx)
}

func (tx *lyingTxn) Abort(ctx context.Context) error {
	if tx.p.l.lie == "commits for Abort" {
		return tx.Txn.Commit(ctx)
	}
	return tx.Txn.Abort(ctx)
}

type lyingConsumer struct {
	stream.Consumer
	lie string
}

func (c lyingConsumer) Group() stream.GroupMetadata {
	g := c.Consumer.Group()
	g.Group = "g"
	return g
}

func (c lyingConsumer) Poll(ctx context.Context, max int) ([]stream.Record, error) {
	rs, err := c.Consumer.Poll(ctx, max)
	if len(rs) < 2 {
		return rs, err
	}
	switch c.lie {
	case "skips a record":
		rs = rs[:1]
	case "delivers twice":
		rs = append(rs, rs[1])
	case "changes a record":
		rs[0].Value = []byte("x")
	case "invents a record":
		rs[1].Offset += 100
	}
	return rs, err
}

type lyingQueue struct {
	stream.Queue
	lie   string
	calls int
	first stream.Delivery
}

func (q *lyingQueue) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	if q.calls++; q.calls == 2 && q.lie == "leases twice" || q.calls == 3 && q.lie == "forgets an accept" {
		return []*stream.Delivery{&q.first}, nil
	}
	ds, err := q.Queue.Receive(ctx, max)
	if q.calls == 1 {
		q.first = *ds[0]
	}
	return ds, err
}

// useEverything is a correct program. It leaves two equal records in the topic "in", and copies that to "out".
func useEverything(t *testing.T, c stream.Client) {
	ctx := t.Context()
	p := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{}))(t)
	kit.Must(p.ProduceAll(ctx, []stream.Record{*orderRecord("in", 0), *orderRecord("in", 1)}, nil))(t)
	p.Produce(ctx, orderRecord("in", 1), nil)
	_, _ = p.ProduceSync(ctx, orderRecord("in", 2))
	p = kit.Must(c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "t"}))(t)
	for _, end := range []func(stream.Txn, context.Context) error{stream.Txn.Abort, stream.Txn.Commit} {
		tx := kit.Must(p.Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, orderRecord("in", 3)))(t)
		kit.Must(tx.ProduceSync(ctx, orderRecord("in", 4)))(t)
		kit.Check(t, end(tx, ctx))
	}
	kit.Check(t, p.Close(ctx))
	for range 2 {
		p = kit.Must(c.NewProducer(ctx, stream.ProducerConfig{Name: "n"}))(t)
		kit.Must(p.ProduceAll(ctx, []stream.Record{{Topic: "in", Value: []byte("5"), Sequence: 1}}, nil))(t)
		config := shopGroup()
		config.Isolation = stream.ReadCommitted
		co := kit.Must(c.NewConsumer(ctx, config))(t)
		for len(kit.Must(co.Poll(ctx, 2))(t)) > 0 {
			kit.Check(t, co.Commit(ctx))
		}
		kit.Check(t, co.Close(ctx))

		config.Group = "copy"
		limited, cancel := context.WithTimeout(ctx, time.Second)
		err := c.Process(limited,
			stream.ProcessConfig{Producer: stream.ProducerConfig{TransactionalID: "t"}, Consumer: config},
			func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
				tx.Produce(ctx, orderRecord("out", len(rs)), nil)
				return nil
			})
		cancel()
		kit.Is(t, err, context.DeadlineExceeded)
	}
	q := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"in"}}))(t)
	first := kit.Must(q.Receive(ctx, 1))(t)
	kit.Must(q.Receive(ctx, 1))(t)
	kit.Check(t, q.Accept(ctx, first...))
	kit.Must(q.Receive(ctx, 1))(t)
}

func requireFinding(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("got %v, want %q", err, want)
	}
}

// Each check of History fires on a client that breaks its promise.
func TestHistoryCatchesALyingClient(t *testing.T) {
	for lie, want := range map[string]string{
		"drops a record":         `loss: record "2" of ProduceSync (history_test.go:`,
		"writes twice":           "more often than it was sent",
		"writes what it refuses": "although it was refused",
		"writes backwards":       "which was sent later",
		"calls back twice":       "got two outcomes",
		"forgets sequences":      `producer "n" has sequence 1`,
		"commits a part":         "of the same transaction is not",
		"aborts for Commit":      "succeeded, but record",
		"commits for Abort":      "its transaction was not committed",
		"shows aborted records":  "which was aborted",
		"skips a record":         "got offset 0 and then 2",
		"delivers twice":         "without a seek or a rebalance",
		"changes a record":       "the log has another record there",
		"invents a record":       "which is not in the log",
		"shares a partition":     "both read in-0 in generation 1",
		"forgets commits":        "but is at 0",
		"processes again":        "in two committed transactions",
		"leases twice":           "to a second worker",
		"forgets an accept":      "again after it was accepted",
	} {
		t.Run(lie, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				kit.Check(t, eng.Admin().CreateTopic(t.Context(), "in", stream.TopicConfig{}))
				kit.Check(t, eng.Admin().SetOffsets(t.Context(), "g", stream.Offsets{{Topic: "in"}: {}}))
				var h streamtest.History
				useEverything(t, h.Wrap(liar{eng, lie}))
				requireFinding(t, h.Check(t.Context(), eng, streamtest.ExactlyOnce("copy")), want)
			}, withAnyTopic)
		})
	}
}

// An honest client passes, and each rule holds or fails as the program deserves.
func TestHistoryRules(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var h streamtest.History
		ctx, c := t.Context(), h.Wrap(h.Wrap(liar{eng, ""}))
		kit.Check(t, h.Check(ctx, c))
		useEverything(t, c)
		kit.Check(t, h.Check(ctx, c, streamtest.Rule{},
			streamtest.AtLeastOnce("g"), streamtest.ExactlyOnce("copy"), streamtest.NoDuplicates("out")))
		for want, rule := range map[string]streamtest.Rule{
			"at in-0 offset 2 is also at in-0 offset 1": streamtest.NoDuplicates("in"),
			`queue "q" never got record "2"`:            streamtest.AtLeastOnce("q"),
			"no transaction has committed its offset":   streamtest.ExactlyOnce("g"),
			`there is no topic "typo"`:                  streamtest.NoDuplicates("typo"),
			`has the group "typo"`:                      streamtest.ExactlyOnce("typo"),
		} {
			requireFinding(t, h.Check(ctx, c, rule), want)
		}
		kit.Check(t, c.Close())
		if err := h.Check(ctx, c); !errors.Is(err, stream.ErrClosed) {
			t.Errorf("Check of a closed client: %v", err)
		}
	}, withAnyTopic)
}

// A power cut may take unsynced records once History knows of it, even if equal ones get their offsets.
func TestHistoryAcrossAPowerCut(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		var h streamtest.History
		write := func() {
			p := kit.Must(h.Wrap(eng).NewProducer(t.Context(), stream.ProducerConfig{Acks: stream.AcksWritten}))(t)
			kit.Must(p.ProduceSync(t.Context(), orderRecord("in", 0)))(t)
		}
		write()
		eng = streamtest.PowerCut(t, eng)
		requireFinding(t, h.Check(t.Context(), eng), "call History.AllowUnsyncedLoss")
		h.AllowUnsyncedLoss()
		write()
		kit.Check(t, h.Check(t.Context(), eng))
		requireFinding(t, h.Check(t.Context(), streamtest.PowerCut(t, eng)), "loss")
	}, withAnyTopic)
}
