package realkafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// bridgedSettings turn off what a broker does by its own clock. To that, the records of a bubble are from the year 2000.
var bridgedSettings = []string{
	"log.initial.task.delay.ms=2000000000",
	"log.retention.check.interval.ms=2000000000",
	"log.cleaner.backoff.ms=2000000000",
	"producer.id.expiration.check.interval.ms=2000000000",
	"transaction.abort.timed.out.transaction.cleanup.interval.ms=2000000000",
	"broker.session.timeout.ms=2000000000",
	"connections.max.idle.ms=2000000000",
	// With one partition each, startCoordinators waits for all of them.
	"offsets.topic.num.partitions=1",
	"transaction.state.log.num.partitions=1",
	"controller.quorum.append.linger.ms=0",
}

// StartForBridges is Start for the one broker that NewBridge needs. Call it outside a bubble.
func StartForBridges(ctx context.Context, version string) (*Cluster, error) {
	c, err := Start(ctx, Options{Version: version, Settings: bridgedSettings})
	if err == nil && strings.HasPrefix(version, "3.") {
		// Kafka 3.5 lacks log.initial.task.delay.ms, and always applies retention 30 seconds after its start.
		time.Sleep(31 * time.Second)
	}
	return c, err
}

// Bridge lets the clients in a synctest bubble use a real broker in virtual time. To them, the broker is infinitely fast:
// virtual time stands still while a goroutine waits for a socket, and the bridge holds a response back until the request has had
// all its effects. Only a request that waits for other clients lets virtual time pass (bridge_wait.go).
//
// All clients of the broker must use the bridge. It carries no acks=0, share groups or fetch sessions. The broker's own timers
// do not follow virtual time, so no session, transaction or record expires.
type Bridge struct {
	address string
	ctx     context.Context // ends all connections
	stop    context.CancelFunc
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		failures  []error
		topicIDs  map[string][16]byte
		watches   map[*watch]struct{}
		isJoining map[string]bool // by member id
	}
}

// NewBridge deletes all topics and groups, and returns a bridge for the caller's bubble.
func (c *Cluster) NewBridge() (*Bridge, error) {
	l, err := dialLink(c.Addrs[0])
	if err != nil {
		return nil, err
	}
	defer l.Close()
	for _, step := range []func() error{l.startCoordinators, l.abortTransactions, l.deleteGroups, l.deleteTopics} {
		if err := step(); err != nil {
			return nil, err
		}
	}

	b := &Bridge{address: c.Addrs[0]}
	b.ctx, b.stop = context.WithCancel(context.Background())
	b.mu.topicIDs = map[string][16]byte{}
	b.mu.watches = map[*watch]struct{}{}
	b.mu.isJoining = map[string]bool{}
	return b, nil
}

// Close ends the connections, and returns what has gone wrong between the bridge and the broker.
func (b *Bridge) Close() error {
	b.stop()
	b.running.Wait()
	return errors.Join(b.mu.failures...)
}

// maxPipelined is how many requests a client can write ahead of the responses.
const maxPipelined = 256

// Dial connects to the broker, whatever the network and address.
func (b *Bridge) Dial(context.Context, string, string) (net.Conn, error) {
	l, err := dialLink(b.address)
	if err != nil {
		return nil, err
	}
	client, server := net.Pipe()
	ctx, hangUp := context.WithCancel(b.ctx)
	context.AfterFunc(ctx, func() { _ = server.Close() })
	frames := make(chan []byte, maxPipelined)
	b.running.Go(func() {
		defer close(frames)
		defer hangUp()
		for frame, err := readFrame(server); err == nil; frame, err = readFrame(server) {
			frames <- frame
		}
	})
	b.running.Go(func() {
		defer l.Close()
		defer hangUp()
		if err := b.serve(ctx, l, frames, server); err != nil && !errors.Is(err, context.Canceled) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.mu.failures = append(b.mu.failures, err)
		}
	})
	return client, nil
}

// serve answers the requests of a connection one by one, as a broker does.
func (b *Bridge) serve(ctx context.Context, l *link, frames <-chan []byte, client net.Conn) error {
	for frame := range frames {
		r, err := parseRequest(frame)
		if err != nil {
			return err
		}
		response, err := b.forward(ctx, l, r)
		if err != nil {
			return fmt.Errorf("%s: %w", kmsg.NameForKey(r.body.Key()), err)
		}
		if _, err := client.Write(response); err != nil {
			break
		}
	}
	return nil
}

func (b *Bridge) forward(ctx context.Context, l *link, r request) (response []byte, err error) {
	settle := func() error { return nil }
	switch body := r.body.(type) {
	case *kmsg.FetchRequest:
		return b.fetch(ctx, l, r, body)
	case *kmsg.JoinGroupRequest:
		return b.join(ctx, l, r, body)
	case *kmsg.MetadataRequest:
		return b.metadata(l, r)
	case *kmsg.InitProducerIDRequest:
		defer b.wakeAll()
		return l.initProducer(r)
	case *kmsg.ProduceRequest:
		defer b.wakeReaders(body)
	case *kmsg.LeaveGroupRequest, *kmsg.DeleteRecordsRequest:
		defer b.wakeAll()
	case *kmsg.EndTxnRequest:
		defer b.wakeAll()
		settle = func() error { return l.settleTransaction(body.TransactionalID) }
	case *kmsg.CreateTopicsRequest, *kmsg.CreatePartitionsRequest, *kmsg.DeleteTopicsRequest, *kmsg.IncrementalAlterConfigsRequest:
		defer b.wakeAll()
		settle = l.settleMetadata
	}
	if response, err = l.roundTrip(r); err != nil {
		return nil, err
	}
	return response, settle()
}

// metadata notes the ids of topics, since Produce may name a topic that Fetch knows by its id.
func (b *Bridge) metadata(l *link, r request) ([]byte, error) {
	response, frame, err := exchange[*kmsg.MetadataResponse](l, r)
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, topic := range response.Topics {
		if topic.Topic != nil && topic.ErrorCode == 0 {
			b.mu.topicIDs[*topic.Topic] = topic.TopicID
		}
	}
	return frame, nil
}
