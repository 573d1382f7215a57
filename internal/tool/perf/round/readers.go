package round

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
)

// A group is a consumer group or a queue that reads one topic.
type group struct {
	name      string
	ledger    ledger
	consumers []stream.Consumer
	queues    []stream.Queue
	retries   retries
}

func (r *round) newGroup(t *topic, name string) *group {
	g := &group{name: name, ledger: ledger{topic: t, group: name}}
	g.ledger.mu.from = make([]arrivals, r.Workload.Producers)
	if !r.Workload.IsQueue() {
		g.ledger.mu.next = make([][]int64, r.Workload.Partitions)
	}
	return g
}

// openReaders starts the members of a topic's groups.
func (r *round) openReaders(ctx context.Context, t *topic) error {
	open := r.openConsumer
	if r.Workload.IsQueue() {
		open = r.openQueue
	}
	members := r.Workload.Members
	if r.Workload.Groups == 0 {
		members = 1 // it only checks the records, and starts at once
	}
	for _, g := range t.groups {
		for range members {
			if err := open(ctx, t, g); err != nil {
				return fmt.Errorf("joining the group %s: %w", g.name, err)
			}
		}
	}
	return nil
}

func (r *round) openConsumer(ctx context.Context, t *topic, g *group) error {
	config := stream.ConsumerConfig{Group: g.name, Topics: []string{t.name}, Reset: stream.ResetEarliest, Reuse: true}
	if r.Workload.Backlog > 0 {
		config.MaxPollInterval = 24 * time.Hour // the member does not poll while the backlog is written
	}
	c, err := r.client.NewConsumer(ctx, config)
	if err != nil {
		return err
	}
	g.consumers = append(g.consumers, c)
	m := r.meters.pick()
	r.running.Go(func() { r.fail(fmt.Errorf("reading as %s: %w", g.name, r.consume(ctx, c, g, m))) })
	return nil
}

// consume reads until ctx ends or something fails. It polls before the readers may begin, since that is how a member joins.
func (r *round) consume(ctx context.Context, c stream.Consumer, g *group, m *meter) error {
	for {
		records, err := c.Poll(ctx, 0)
		if err == nil && len(records) > 0 {
			err = r.receive(ctx, records, g, m)
		}
		if err != nil {
			return err
		}
	}
}

// receive times and checks records, once the readers may begin.
func (r *round) receive(ctx context.Context, records []stream.Record, g *group, m *meter) error {
	if !chans.IsClosed(r.mayRead.c) {
		if err := chans.Await(ctx, r.mayRead.c); err != nil {
			return err
		}
	}
	r.timeDeliveries(records, m)
	err := g.ledger.add(records)
	if err != nil {
		r.fail(err)
	}
	return err
}

// timeDeliveries counts the records of a burst together, since they share their due time.
func (r *round) timeDeliveries(records []stream.Record, m *meter) {
	if r.Workload.Groups == 0 {
		return
	}
	now := r.now()
	m.Lock()
	defer m.Unlock()
	var current burst
	count := func() {
		if current.records > 0 && r.isMeasured(current.due) && current.due <= now {
			m.delivery.AddTimes(now-current.due, current.records)
		}
	}
	for i := range records {
		s, _ := stampOf(records[i].Value) // the ledger refuses a record without one
		if s.due != current.due {
			count()
			current = burst{due: s.due}
		}
		current.records++
	}
	count()
}

// isSpread reports whether the members have all partitions, in even shares. A rebalance would then move none.
func (g *group) isSpread(partitions int) bool {
	if len(g.consumers) == 0 {
		return true
	}
	share := partitions / len(g.consumers)
	for _, c := range g.consumers {
		own := len(c.Assignment())
		if own < share || own > share+1 {
			return false
		}
		partitions -= own
	}
	return partitions == 0
}

// joinTime is how long a group may take to spread its partitions.
const joinTime = time.Minute

func (r *round) awaitGroups(ctx context.Context) error {
	for _, t := range r.topics {
		for _, g := range t.groups {
			for began := r.now(); !g.isSpread(r.Workload.Partitions); {
				r.progress("joining groups", 0)
				if !chans.Sleep(ctx, 5*time.Millisecond) {
					return ctx.Err()
				}
				if r.now()-began > joinTime {
					return fmt.Errorf("%w: the group %s has not spread its partitions after %v; the addresses of one --servers must be of one cluster",
						stream.ErrTimeout, g.name, joinTime)
				}
			}
		}
	}
	return nil
}
