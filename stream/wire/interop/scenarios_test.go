package interop

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// client is what the scenarios need of a Go client.
type client interface {
	// produce sends a record with a new producer, and returns its offset.
	produce(r *run, acks, codec int, rec record) (int64, error)
	// consume reports to c until ctx ends. A group member commits what it reads. Others read partition 0.
	consume(ctx context.Context, r *run, c *consumer) error
	// offsetAt and committed ask about partition 0.
	offsetAt(r *run, millis int64) int64
	committed(r *run) int64
	// errorFor returns the client's error for one of Kafka's codes.
	errorFor(code int16) error
	// login reads the first value through the secure listener.
	login(r *run, password string) (string, error)
	admin(*run)
	unknown(*run)
}

type transactional interface {
	txnProducer(r *run, timeout time.Duration) txnProducer
	// commitOffset commits offset 1 of partition 0 in a transaction.
	commitOffset(*run)
}

type txnProducer struct {
	begin func(value string) error // begins a transaction and sends one record
	end   func(commit bool) error
	// version2 is set if the client has version 2 of KIP-890, in which a timeout does not fence it.
	version2 bool
}

// record is a record with at most one header, named "h". Empty strings stand for null.
type record struct {
	partition          int32
	key, value, header string
	millis             int64
}

func (rec record) time() time.Time {
	if rec.millis == 0 {
		return time.Now()
	}
	return time.UnixMilli(rec.millis)
}

func nullable(s string) []byte {
	if s == "" {
		return nil
	}
	return []byte(s)
}

// text is the inverse of nullable.
func text(b []byte) string {
	if b != nil && len(b) == 0 {
		return "(empty)"
	}
	return string(b)
}

var (
	codecNames = []string{"none", "gzip", "snappy", "lz4", "zstd"} // by Kafka's number
	tombstone  = record{key: "k", header: "v", millis: 1234}
	largeValue = strings.Repeat("x", 900_000)
)

// fetchBytes is the consumers' fetch limit. It is less than largeValue, which has to arrive all the same.
const fetchBytes = 64 << 10

// consumer is a running consumer's settings and what it has seen.
type consumer struct {
	group, cooperative, kip848, pattern, uncommitted bool
	instance                                         string

	stop        func()
	mu          sync.Mutex
	records     []record
	owned       []int32
	revocations int // of partitions
}

func (c *consumer) add(rec record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.records = append(c.records, rec)
}

func (c *consumer) assign(partitions ...int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.owned = append(c.owned, partitions...)
}

func (c *consumer) revoke(partitions ...int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.owned = slices.DeleteFunc(c.owned, func(p int32) bool { return slices.Contains(partitions, p) })
	c.revocations += len(partitions)
}

func (c *consumer) state() (owned []int32, revocations int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.owned), c.revocations
}

// owns waits until c owns n partitions, and returns the first.
func (c *consumer) owns(r *run, n int) int32 {
	r.Helper()
	var owned []int32
	eventually(r, "partitions owned", n, func() int { owned, _ = c.state(); return len(owned) })
	return owned[0]
}

// reads waits until c has read exactly these values.
func (c *consumer) reads(r *run, want ...string) {
	r.Helper()
	eventually(r, "values read", strings.Join(want, " "), func() string {
		c.mu.Lock()
		defer c.mu.Unlock()
		var got []string
		for _, rec := range c.records {
			got = append(got, rec.value)
		}
		if !slices.Equal(got, want[:min(len(got), len(want))]) {
			r.Fatalf("values read: got %.40q, want %.40q", got, want)
		}
		return strings.Join(got, " ")
	})
}

func start(r *run, cl client, c *consumer) *consumer {
	ctx, cancel := context.WithCancel(r.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		err := cl.consume(ctx, r, c)
		if ctx.Err() == nil {
			r.Errorf("the consumer ended: %v", err)
		}
	})
	c.stop = func() { cancel(); running.Wait() }
	r.Cleanup(c.stop)
	return c
}

func send(r *run, cl client, partition int32, value string) {
	r.Helper()
	kit.Must(cl.produce(r, -1, 0, record{partition: partition, value: value}))(r)
}

// refused checks that err carries one of these error codes.
func refused(r *run, cl client, err error, want ...*kerr.Error) {
	r.Helper()
	if !slices.ContainsFunc(want, func(e *kerr.Error) bool { return errors.Is(err, cl.errorFor(e.Code)) }) {
		r.Fatalf("got the error %v, want %v", err, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// newTopic returns r with the name of a topic that does not exist yet.
func (r run) newTopic() *run {
	r.topic += "-new"
	return &r
}

// Records arrive with each setting of acks, and acknowledgements name their offsets.
func acks(r *run, cl client) {
	c := start(r, cl, &consumer{})
	var sent []string
	for i, acks := range []int{0, 1, -1} {
		sent = append(sent, fmt.Sprint(acks))
		offset := kit.Must(cl.produce(r, acks, 0, record{value: sent[i]}))(r)
		if acks != 0 {
			kit.Eq(r, "offset", offset, int64(i))
		}
		c.reads(r, sent...)
	}
}

// Key, null value, header and timestamp come back as they were sent.
func records(r *run, cl client) {
	kit.Must(cl.produce(r, -1, 0, tombstone))(r)
	c := start(r, cl, &consumer{})
	eventually(r, "records read", fmt.Sprint([]record{tombstone}), func() string {
		c.mu.Lock()
		defer c.mu.Unlock()
		return fmt.Sprint(c.records)
	})
}

// The client reads what it has written with each codec.
func codecs(r *run, cl client) {
	var sent []string
	for i, name := range codecNames {
		sent = append(sent, strings.Repeat(name, 500))
		kit.Must(cl.produce(r, -1, i, record{value: sent[i]}))(r)
	}
	start(r, cl, &consumer{}).reads(r, sent...)
}

// A record above the fetch limit arrives. One above max.message.bytes is refused by the broker.
func large(r *run, cl client) {
	send(r, cl, 0, largeValue)
	refused(r, cl, errorOf(cl.produce(r, -1, 0, record{value: largeValue + largeValue})), kerr.MessageTooLarge)
	start(r, cl, &consumer{}).reads(r, largeValue)
}

// A producer creates its topic.
func autocreate(r *run, cl client) {
	r = r.newTopic()
	send(r, cl, 0, "a")
	start(r, cl, &consumer{}).reads(r, "a")
}

// A lookup by time finds the first record that is not older, also inside a batch.
func times(r *run, cl client) {
	for millis, want := range map[int64]int64{500: 0, 2000: 1, 3001: 3, 5000: 3, 5001: -1} {
		kit.Eq(r, fmt.Sprint("offset at ", millis), cl.offsetAt(r, millis), want)
	}
}

// A group's next member goes on at the committed offset.
func offsets(r *run, cl client) {
	c := start(r, cl, &consumer{group: true})
	c.reads(r, "a", "b", "c", "d")
	eventually(r, "committed offset", 4, func() int64 { return cl.committed(r) })
	c.stop()
	send(r, cl, 0, "e")
	start(r, cl, &consumer{group: true}).reads(r, "e")
}

// A second member takes over one partition, and returns it when it leaves.
func rebalance(cooperative bool) func(*run, client) {
	return func(r *run, cl client) {
		a := start(r, cl, &consumer{group: true, cooperative: cooperative})
		a.owns(r, 2)
		b := start(r, cl, &consumer{group: true, cooperative: cooperative})
		send(r, cl, b.owns(r, 1), "b")
		send(r, cl, a.owns(r, 1), "a")
		a.reads(r, "a")
		b.reads(r, "b")
		b.stop()
		a.owns(r, 2)
		_, n := a.state()
		if cooperative {
			kit.Eq(r, "partitions revoked", n, 1)
		}
	}
}

// A KIP-848 member with a pattern joins a classic group. It takes over one partition, then the other and a new topic.
func kip848(r *run, cl client) {
	a := start(r, cl, &consumer{group: true, cooperative: true})
	a.owns(r, 2)
	b := start(r, cl, &consumer{group: true, cooperative: true, kip848: true, pattern: true})
	send(r, cl, b.owns(r, 1), "b")
	b.reads(r, "b")
	g := kit.Must(kadm.NewClient(newKgo(r)).DescribeConsumerGroups(r.ctx, r.topic))(r)[r.topic]
	kit.Eq(r, "assignor and members", []any{g.AssignorName, len(g.Members)}, []any{"uniform", 2})
	a.stop()
	send(r.newTopic(), cl, 0, "new")
	b.reads(r, "b", "new")
	b.owns(r, 2)
}

// A static member restarts and has its partition again, without a rebalance.
func static(r *run, cl client) {
	a := start(r, cl, &consumer{group: true, instance: "a"})
	a.owns(r, 2)
	b := start(r, cl, &consumer{group: true, instance: "b"})
	partition := b.owns(r, 1)
	a.owns(r, 1)
	_, before := a.state()
	b.stop()
	send(r, cl, partition, "b")
	start(r, cl, &consumer{group: true, instance: "b"}).reads(r, "b")
	_, after := a.state()
	kit.Eq(r, "partitions revoked", after, before)
}

// A pattern subscription finds a topic that is created later.
func pattern(r *run, cl client) {
	c := start(r, cl, &consumer{group: true, cooperative: true, pattern: true})
	c.reads(r, "a", "b", "c", "d")
	send(r.newTopic(), cl, 0, "e")
	c.reads(r, "a", "b", "c", "d", "e")
}

// Only readers of uncommitted records see an aborted transaction. A transaction commits offsets.
func transactions(r *run, cl client) {
	p := cl.(transactional).txnProducer(r, sessionTimeout)
	for _, value := range []string{"first", "aborted", "last"} {
		kit.Check(r, p.begin(value))
		kit.Check(r, p.end(value != "aborted"))
	}
	start(r, cl, &consumer{}).reads(r, "first", "last")
	start(r, cl, &consumer{uncommitted: true}).reads(r, "first", "aborted", "last")
	cl.(transactional).commitOffset(r)
	eventually(r, "committed offset", 1, func() int64 { return cl.committed(r) })
}

// A new producer with the same transactional id aborts the old one's transaction and fences it.
func fencing(r *run, cl client) {
	old := cl.(transactional).txnProducer(r, sessionTimeout)
	kit.Check(r, old.begin("old"))
	p := cl.(transactional).txnProducer(r, sessionTimeout)
	kit.Check(r, p.begin("new"))
	refused(r, cl, old.end(true), kerr.ProducerFenced)
	kit.Check(r, p.end(true))
	start(r, cl, &consumer{}).reads(r, "new")
}

// A transaction that takes too long is aborted, and its producer gets an error that it knows.
func txnTimeout(r *run, cl client) {
	p := cl.(transactional).txnProducer(r, time.Second)
	err := p.begin("late") // on a slow machine, even this is too late
	send(r, cl, 0, "plain")
	start(r, cl, &consumer{}).reads(r, "plain")
	err = errors.Join(err, p.end(true))
	if !p.version2 {
		refused(r, cl, err, kerr.ProducerFenced, kerr.InvalidProducerEpoch)
		return
	}
	// Kafka answers the commit with the first code, and Runnel with the second.
	refused(r, cl, err, kerr.InvalidTxnState, kerr.TransactionAbortable, kerr.InvalidProducerEpoch)
}

// The right password lets a client read over TLS, and a wrong one is refused.
func sasl(r *run, cl client) {
	kit.Eq(r, "first value", kit.Must(cl.login(r, password))(r), "a")
	refused(r, cl, errorOf(cl.login(r, "wrong")), kerr.SaslAuthenticationFailed)
}

// startMember starts a group member on a seeded topic, and waits for its commit.
func startMember(r *run, cl client) *consumer {
	c := start(r, cl, &consumer{group: true})
	eventually(r, "committed offset", 4, func() int64 { return cl.committed(r) })
	return c
}
