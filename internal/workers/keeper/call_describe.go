package keeper

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// DescribeQueue describes one queue, as stream.Admin.Groups does.
func (c *Client) DescribeQueue(ctx context.Context, queue string) (stream.GroupInfo, error) {
	var d describeCall
	if err := c.read(ctx, queue, &d); err != nil {
		return stream.GroupInfo{}, err
	}
	return d.group(queue), nil
}

// group converts the results to a GroupInfo.
func (d *describeCall) group(queue string) stream.GroupInfo {
	applySettings(&d.info, d.settings)
	d.info.Partitions = map[stream.TopicPartition]stream.QueueStats{}
	g := stream.GroupInfo{
		Group: queue, State: d.state, Queue: &d.info, Offsets: stream.Offsets{}, Lag: map[stream.TopicPartition]stream.Lag{},
	}
	for _, p := range d.partitions {
		g.Queue.Partitions[p.name] = p.stats
		g.Offsets[p.name] = stream.OffsetMetadata{Offset: p.floor, LeaderEpoch: -1}
		g.Lag[p.name] = p.lag
	}
	return g
}

// PeekQueue implements backend.Backend.
func (c *Client) PeekQueue(ctx context.Context, queue string) (stream.QueueInfo, error) {
	g, err := c.DescribeQueue(ctx, queue)
	return *cmp.Or(g.Queue, &stream.QueueInfo{}), err
}

type describeCall struct {
	timed

	state      string
	info       stream.QueueInfo
	settings   []setting
	partitions []describedPartition
}

type describedPartition struct {
	name  stream.TopicPartition
	floor int64
	lag   stream.Lag
	stats stream.QueueStats
}

func (d *describeCall) results(c *codec) {
	c.text(&d.state)
	c.stats(&d.info.QueueStats)
	list(c, &d.info.Topics, (*codec).text)
	number(c, &d.info.Open)
	c.flag(&d.info.Paused)
	list(c, &d.settings, (*codec).setting)
	list(c, &d.info.Clients, func(c *codec, client *stream.QueueClient) {
		c.text(&client.MemberID)
		c.text(&client.ClientID)
		c.text(&client.Host)
		number(c, &client.InWork)
	})
	list(c, &d.partitions, func(c *codec, p *describedPartition) {
		c.partition(&p.name)
		number(c, &p.floor)
		number(c, &p.lag.Records)
		number(c, &p.lag.Time)
		c.stats(&p.stats)
	})
	c.kindsByWorker(&d.info.Kinds)
}

func (c *codec) kindsByWorker(kinds *map[string][]string) {
	workers := slices.Sorted(maps.Keys(*kinds))
	list(c, &workers, (*codec).text)
	if c.isReading && len(workers) > 0 {
		*kinds = map[string][]string{}
	}
	for _, worker := range workers {
		names := (*kinds)[worker]
		list(c, &names, (*codec).text)
		(*kinds)[worker] = names
	}
}

func (d *describeCall) serve(ctx context.Context, in *incoming) error {
	if _, err := in.queue(); err != nil {
		return err
	}
	groups, err := in.engine.Admin().Groups(ctx, in.queueName)
	if err != nil {
		return err
	}
	g := groups[0]
	if g.Queue == nil {
		return kafka.NotAQueue(in.queueName)
	}
	d.state = g.State
	d.info = *g.Queue
	d.settings = settingsOf(g.Queue)
	for name, stats := range g.Queue.Partitions {
		d.partitions = append(d.partitions, describedPartition{name, g.Offsets[name].Offset, g.Lag[name], stats})
	}
	return nil
}

// ExplainQueue says for each partition why its jobs are or are not being delivered.
// Errors: kafka.ErrInconsistentProtocol for a consumer group.
func (c *Client) ExplainQueue(ctx context.Context, queue string) ([]stream.Explanation, error) {
	var explain explainCall
	err := c.read(ctx, queue, &explain)
	return explain.explanations, err
}

type explainCall struct {
	timed

	explanations []stream.Explanation
}

func (e *explainCall) results(c *codec) {
	list(c, &e.explanations, func(c *codec, x *stream.Explanation) {
		c.partition(&x.TopicPartition)
		c.text(&x.Text)
	})
}

func (e *explainCall) serve(ctx context.Context, in *incoming) (err error) {
	if _, err = in.queue(); err == nil {
		e.explanations, err = in.engine.Admin().Explain(ctx, in.queueName)
	}
	for i := 0; i < len(e.explanations) && in.lagging != nil; i++ {
		e.explanations[i].Text = in.lagging.Error() + "; as far as it has read: " + e.explanations[i].Text
	}
	return err
}
