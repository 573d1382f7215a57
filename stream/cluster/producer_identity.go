package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A cluster that is set up anew gives out the same producer ids again. A batch with an id of the old cluster could then be dropped as
// another producer's repeat, or have that producer's next batch dropped. The new cluster may even have the old one's id, but it has other
// topic ids, and no connection survives the change. So a producer id serves one topic id, and a batch crosses a connection only if its
// topic's id has been confirmed since that connection was made. Transactions need none of this, since the coordinator checks their id.

// sharedID is the producer id for the first batch of each partition.
type sharedID struct {
	busy  chans.Mutex // guards the fields below
	id    producerID
	dials int64 // of the client's connections, when id was given out
}

// firstID returns an id for a partition's first batch, whose topic has just been looked up. If the client has connected since the shared
// id was given out, the topic may be in another cluster, so it gets a new one.
func (p *producer) firstID(ctx context.Context) (producerID, error) {
	shared, c := &p.sharedID, p.client.conn
	if err := shared.busy.LockWithin(ctx); err != nil {
		return noProducerID, err
	}
	defer shared.busy.Unlock()
	if shared.id == noProducerID || shared.dials != c.dials.Load() {
		id, err := c.initProducerID(ctx, "", 0, noProducerID)
		if err != nil {
			return noProducerID, err
		}
		shared.id = id
		shared.dials = c.dials.Load()
	}
	return shared.id, nil
}

// nextID returns the id for a partition that has none. A partition never gets an id twice, since its sequences start at 0 with each.
func (p *producer) nextID(ctx context.Context, pp *partitionProducer) (id producerID, err error) {
	if p.acks == acksNone { // a batch that is refused unnoticed would leave a gap in the sequences, and so have all later ones refused
		return noProducerID, nil
	}
	if pp.hasHadID {
		return p.conn.initProducerID(ctx, "", 0, noProducerID)
	}
	id, err = p.firstID(ctx)
	pp.hasHadID = err == nil
	return id, err
}

// topicVersion is what the producer has taken a topic for when it made a batch.
type topicVersion struct {
	id         [16]byte
	partitions int
}

func (t topicMetadata) version() topicVersion { return topicVersion{t.id, len(t.leaders)} }

// isOtherTopic reports whether two topic ids differ, and both are known. A topic gets its first id when its brokers are upgraded.
func isOtherTopic(a, b [16]byte) bool { return a != b && a != [16]byte{} && b != [16]byte{} }

// topicCheck knows which topics have been confirmed since the connection to one leader was made. It is safe for concurrent use.
type topicCheck struct {
	mu        sync.Mutex
	confirmed map[string]topicVersion // nil before the first connection
	endedAt   time.Time               // of the last question
}

func (p *producer) topicCheckOf(leader int32) *topicCheck {
	check, _ := p.topicChecks.LoadOrStore(leader, new(topicCheck))
	return check.(*topicCheck)
}

// guard confirms the topics of a request on the present connection. If the request needs a new connection, the context that guard returns
// confirms them again before the request leaves. An error of either means that nothing was sent. from should be the leader, so
// that the request depends on no other broker.
func (c *topicCheck) guard(
	ctx context.Context, from kmsg.Requestor, calls map[stream.TopicPartition]*produceCall,
) (context.Context, error) {
	assumed := map[string]topicVersion{}
	for tp, call := range calls {
		if version, isKnown := assumed[tp.Topic]; isKnown && version != call.topic {
			return nil, errTopicChanged(tp.Topic)
		}
		assumed[tp.Topic] = call.topic
	}
	afterDial := func(ctx context.Context) error { return c.confirm(ctx, from, assumed, true) }
	return withAfterDial(ctx, afterDial), c.confirm(ctx, from, assumed, false)
}

// confirm asks for the topics that are not known to be as assumed.
func (c *topicCheck) confirm(ctx context.Context, from kmsg.Requestor, assumed map[string]topicVersion, isNewConnection bool) error {
	var names []string
	c.mu.Lock()
	if isNewConnection {
		c.confirmed = map[string]topicVersion{}
	}
	for name, version := range assumed {
		if c.confirmed != nil && c.confirmed[name] != version {
			names = append(names, name)
		}
	}
	c.mu.Unlock()
	if len(names) == 0 {
		return nil
	}

	// An error may be about one topic. The next attempt of each batch finds out whether it is its own.
	m, err := readMetadata(ctx, from, names)
	if err != nil {
		return fmt.Errorf("%w: %w: %v", errNotSent, errNotYet, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endedAt = time.Now()
	for _, name := range names {
		if now := m[name].version(); now.partitions != assumed[name].partitions || isOtherTopic(now.id, assumed[name].id) {
			return errTopicChanged(name)
		}
		c.confirmed[name] = assumed[name]
	}
	return nil
}

// since returns the time that a request has taken from its start, without that of a confirmation.
func (c *topicCheck) since(start time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return min(time.Since(start), time.Since(c.endedAt))
}

func errTopicChanged(name string) error {
	return fmt.Errorf("%w: topic %s has changed: %w", errNotSent, kafka.Printable(name), errNotYet)
}
