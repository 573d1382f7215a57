package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/stream"
)

// maxInFlight is how many transfers customers send before they wait for the outcomes, at most.
const maxInFlight = 100

// maxAmount is the greatest amount of a transfer: above it many are refused, and few of them else.
const maxAmount = 80_00

// customers make transfers and count outcomes.
type customers struct {
	accounts []account
	rnd      *rand.Rand
	producer stream.Producer
	reader   stream.Consumer // of outcomes
	sent     int64           // transfers in the topic
	decided  int64           // outcomes
	refused  int64           // of them
}

func newCustomers(ctx context.Context, client stream.Client, accounts int, rnd *rand.Rand) (*customers, error) {
	c := &customers{rnd: rnd}
	for i := range accounts {
		c.accounts = append(c.accounts, accountOf(i))
	}
	var tps []stream.TopicPartition
	for p := range partitions[transfers] {
		tps = append(tps, stream.TopicPartition{Topic: transfers, Partition: int32(p)})
	}
	ends, err := client.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return nil, err
	}
	for _, end := range ends {
		c.sent += end.Offset
	}
	// A transfer that was sent survives a kill, and one that was not sent moves no money. A power cut loses no applied
	// transfer: a group commits only what is durable.
	if c.producer, err = client.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten}); err != nil {
		return nil, err
	}
	c.reader, err = client.NewConsumer(ctx, stream.ConsumerConfig{
		// it sees outcomes when they are final
		Topics: []string{outcomes}, Reset: stream.ResetEarliest,
	})
	return c, err
}

// run sends n transfers and returns when all that were ever sent are decided on.
func (c *customers) run(ctx context.Context, n int) error {
	for {
		if err := c.wait(ctx); err != nil || n == 0 {
			return err
		}
		rs := make([]stream.Record, 0, maxInFlight)
		for range min(n, 1+c.rnd.IntN(maxInFlight)) {
			r, err := c.transfer().record()
			if err != nil {
				return err
			}
			rs = append(rs, r)
		}
		if _, err := c.producer.ProduceAll(ctx, rs, nil); err != nil {
			return err
		}
		c.sent += int64(len(rs))
		n -= len(rs)
	}
}

// wait returns when there are as many outcomes as transfers.
func (c *customers) wait(ctx context.Context) error {
	for c.decided < c.sent {
		rs, err := c.reader.Poll(ctx, 10_000)
		if err != nil {
			return err
		}
		c.decided += int64(len(rs))
		for _, r := range rs {
			if string(r.Value) == refused {
				c.refused++
			}
		}
	}
	if c.decided > c.sent {
		return fmt.Errorf("%w: %d outcomes of %d transfers", errAudit, c.decided, c.sent)
	}
	return nil
}

// transfer returns a random transfer.
func (c *customers) transfer() transfer {
	from, to := c.rnd.IntN(len(c.accounts)), c.rnd.IntN(len(c.accounts)-1)
	if to >= from {
		to++
	}
	return transfer{From: c.accounts[from], To: c.accounts[to], Amount: 1 + cents(c.rnd.Int64N(maxAmount))}
}
