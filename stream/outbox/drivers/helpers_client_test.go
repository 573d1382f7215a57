//go:build linux

package drivers

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// faultyClient has the faults that streamtest lacks. Each happens once, except policy.
type faultyClient struct {
	stream.Client
	loseLists    atomic.Bool  // a list gets the offset 0, as on a cluster that has lost the partition's records
	failAbort    atomic.Bool  // an abort fails without an effect
	failConsumer atomic.Bool  // NewConsumer fails
	timeOut      atomic.Bool  // a transaction stalls for its timeout, and is then fenced, as on Kafka 3
	beforeLookup func() error // is called when the relay asks for the topic of the jobs
	policy       error        // refuses a new topic with a segment size of its own

	producers atomic.Int64 // that are open
}

// withFaults makes the next relay use a faultyClient.
func (w *world) withFaults() *faultyClient {
	client := &faultyClient{Client: w.eng}
	w.client = client
	return client
}

func (c *faultyClient) Admin() stream.Admin { return faultyAdmin{c.Client.Admin(), c} }

func (c *faultyClient) NewConsumer(ctx context.Context, config stream.ConsumerConfig) (stream.Consumer, error) {
	if c.failConsumer.Swap(false) {
		return nil, errInjected
	}
	return c.Client.NewConsumer(ctx, config)
}

func (c *faultyClient) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	if err != nil {
		return nil, err
	}
	c.producers.Add(1)
	return faultyProducer{p, c}, nil
}

type faultyAdmin struct {
	stream.Admin
	client *faultyClient
}

func (a faultyAdmin) CreateTopic(ctx context.Context, name string, config stream.TopicConfig) error {
	if a.client.policy != nil && config.Config["segment.bytes"] != "" {
		return a.client.policy
	}
	return a.Admin.CreateTopic(ctx, name, config)
}

func (a faultyAdmin) Topics(ctx context.Context, names ...string) ([]stream.TopicInfo, error) {
	if before := a.client.beforeLookup; names[0] == topic && before != nil {
		a.client.beforeLookup = nil
		if err := before(); err != nil {
			return nil, err
		}
	}
	return a.Admin.Topics(ctx, names...)
}

type faultyProducer struct {
	stream.Producer
	client *faultyClient
}

func (p faultyProducer) Begin(ctx context.Context) (stream.Txn, error) {
	tx, err := p.Producer.Begin(ctx)
	return faultyTxn{tx, p.client}, err
}

func (p faultyProducer) Close(ctx context.Context) error {
	p.client.producers.Add(-1)
	return p.Producer.Close(ctx)
}

type faultyTxn struct {
	stream.Txn
	client *faultyClient
}

func (tx faultyTxn) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if tx.client.timeOut.Swap(false) {
		time.Sleep(10 * time.Second)
		return stream.Receipt{}, stream.ErrFenced
	}
	receipt, err := tx.Txn.ProduceSync(ctx, r)
	if tx.client.loseLists.Swap(false) {
		receipt.Offset = 0
	}
	return receipt, err
}

func (tx faultyTxn) Abort(ctx context.Context) error {
	if tx.client.failAbort.Swap(false) {
		return errInjected
	}
	return tx.Txn.Abort(ctx)
}
