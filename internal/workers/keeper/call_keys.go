package keeper

import (
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/stream"
)

// keyRoomCall asks for the open jobs of a queue's keys, under MaxOpenJobsPerKey.
type keyRoomCall struct {
	asked   bound.KeyQuery
	refused int64 // as in a roomCall

	reading bound.KeyReading // without HoldsFor
}

func (k *keyRoomCall) arguments(c *codec) {
	list(c, &k.asked.Keys, number[int64])
	c.flag(&k.asked.ListsCrowded)
	list(c, &k.asked.Awaited, number[int64])
	number(c, &k.asked.Place)
	number(c, &k.refused)
	c.require(k.refused >= 0)
}

func (k *keyRoomCall) results(c *codec) {
	r := &k.reading
	number(c, &r.Limit)
	number(c, &r.Others)
	keys := slices.Sorted(maps.Keys(r.Open))
	list(c, &keys, number[int64])
	if c.isReading && len(keys) > 0 {
		r.Open = map[int64]int64{}
	}
	for _, key := range keys {
		open := r.Open[key]
		number(c, &open)
		r.Open[key] = open
	}
}

func (k *keyRoomCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	if err != nil {
		return err
	}
	q.Gate().CountRefused(k.refused)
	in.catchUpForRoom(ctx)
	k.reading, err = q.MeasureKeys(ctx, k.asked)
	return err
}

// BusiestKeys implements backend.Backend.
func (c *Client) BusiestKeys(ctx context.Context, queue string) ([]backend.BusyKey[stream.Job], error) {
	var busiest busiestKeysCall
	err := c.read(ctx, queue, &busiest)
	return busiest.keys, err
}

type busiestKeysCall struct {
	timed

	keys []backend.BusyKey[stream.Job]
}

func (b *busiestKeysCall) results(c *codec) {
	list(c, &b.keys, func(c *codec, key *backend.BusyKey[stream.Job]) {
		number(c, &key.Jobs)
		c.flag(&key.IsAtLeast)
		c.record(&key.Job.Record)
	})
}

func (b *busiestKeysCall) serve(ctx context.Context, in *incoming) (err error) {
	b.keys, err = in.backend.BusiestKeys(ctx, in.queueName)
	return err
}
