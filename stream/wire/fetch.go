package wire

import (
	"math"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/log"
)

const (
	maxFetchBytes     = 55 << 20 // of a response; Kafka's fetch.max.bytes
	maxPartitionBytes = 8 << 20
	freeFetchBytes    = 64 << 10 // of a response, outside Server.fetchMemory
)

// fetcher is a connection's state for Fetch.
type fetcher struct {
	fetchSession
	req      kmsg.FetchRequest
	waiter   *broker.Waiter
	timer    *time.Timer
	answered []*fetchPartition // the partitions of the response
	leased   int               // bytes of its buffers
	vector   net.Buffers
	failed   bool // the last response had errors and no records
	// offered has, for the partitions of bounded topics, the offset up to which the last fetch could return records.
	offered map[*broker.Partition]int64
}

// fetchLease is the buffer for one partition's records.
type fetchLease struct {
	buf     *[]byte
	charged int // its share of Server.fetchMemory
}

func (c *conn) fetch(h header, body []byte) error {
	f := &c.fetcher
	defer c.endFetch()
	if err := decodeRequest(&f.req, h.version, body); err != nil {
		return err
	}
	if err := f.update(&f.req, c.Server); err != nil {
		c.out.response(h, &kmsg.FetchResponse{Version: h.version, ErrorCode: errorCode(err)})
		return nil
	}
	f.req.Topics = nil
	f.req.ForgottenTopics = nil
	f.req.UnknownTags = kmsg.Tags{}
	isReady := c.fetchReady()
	c.witnessFetch()
	c.reportStarts()
	if !isReady && f.req.MaxWaitMillis > 0 {
		c.freeFrame()
		c.longPoll(min(time.Duration(f.req.MaxWaitMillis)*time.Millisecond, c.o.IdleTimeout))
	}
	f.noteOffered()
	if c.interest(keyFetch) != c.interestAtStart { // a test has set a fault meanwhile, and the next fetch has to meet it
		f.withholdRecords()
	}
	size := c.readPartitions()
	c.witnessDelivery()
	c.paceFailures(size)
	return c.writeFetch(h, c.throttle(&c.fetchQuota, size))
}

// reportStarts tells the bounded partitions where the client begins to read, so that earlier records are no backlog of its group. A client
// begins with the connection's first fetch of a partition, and whenever it has skipped records that it was never offered.
func (c *conn) reportStarts() {
	f := &c.fetcher
	for i := range f.parts {
		p := &f.parts[i]
		if !p.isBounded() {
			continue
		}
		if offered, ok := f.offered[p.p]; !ok || p.offset > offered {
			p.p.NoteFirstFetch(c.memberName(), p.offset)
		}
	}
}

// noteOffered updates f.offered after the wait for records.
func (f *fetcher) noteOffered() {
	for i := range f.parts {
		if p := &f.parts[i]; p.isBounded() {
			if f.offered == nil {
				f.offered = map[*broker.Partition]int64{}
			}
			f.offered[p.p] = max(p.limit, p.offset)
		}
	}
}

// isBounded reports whether the partition can be read, and its topic has a bound.
func (p *fetchPartition) isBounded() bool { return p.err == nil && p.p.Topic().MaxBacklogBytes() > 0 }

// withholdRecords makes the current fetch return no records.
func (f *fetcher) withholdRecords() {
	for i := range f.parts {
		f.parts[i].limit = f.parts[i].offset
	}
}

// failurePause is how long a repeated failure of a fetch takes, if the client is willing to wait.
const failurePause = 10 * time.Millisecond

// paceFailures delays the response if both this fetch and the previous one have errors and no records. franz-go can repeat such a
// fetch at once while its metadata request backs off. In virtual time, the clock would then never advance, and the backoff would
// never end.
func (c *conn) paceFailures(size int) {
	f := &c.fetcher
	again := f.failed
	f.failed = size == 0 && slices.ContainsFunc(f.answered, func(p *fetchPartition) bool { return p.err != nil })
	if again && f.failed {
		chans.Sleep(c.ctx, min(failurePause, time.Duration(f.req.MaxWaitMillis)*time.Millisecond))
	}
}

// fetchReady refreshes the partitions, and reports whether the fetch has an error or enough bytes.
func (c *conn) fetchReady() bool {
	f := &c.fetcher
	missing := int64(f.req.MinBytes)
	for i := range f.parts {
		p := &f.parts[i]
		if p.err = p.refresh(c.b.Catalog, f.req.IsolationLevel == readCommitted); p.err != nil {
			missing = 0
		} else if p.offset < p.limit && missing > 0 {
			missing -= p.available(missing)
		}
	}
	return missing <= 0 || len(f.parts) == 0
}

func (p *fetchPartition) refresh(catalog *broker.Catalog, committed bool) (err error) {
	if p.p == nil || p.p.Topic().Deleted() {
		if p.p, err = p.topic.partition(catalog, p.number); err != nil {
			return err
		}
	}
	if p.f, err = logAtEpoch(p.p, p.epoch); err != nil {
		return err
	}
	start, _, _ := p.f.Bounds()
	watermark := p.f.HighWatermark()
	stable := min(p.f.LastStableOffset(), watermark)
	p.bounds, p.limit = logBounds{start, max(start, stable), watermark}, watermark
	if committed {
		p.limit = p.bounds.stable
	}
	if p.offset < start || p.offset > p.f.EndOffset() {
		return kafka.ErrOffsetOutOfRange
	}
	return nil
}

// available returns how many bytes a partition with new records counts for. An error is left to the read.
func (p *fetchPartition) available(wanted int64) int64 {
	if wanted == 1 {
		return 1
	}
	n, err := p.f.BytesFrom(p.offset)
	var hidden int64
	if err == nil && p.limit < p.f.EndOffset() {
		hidden, err = p.f.BytesFrom(p.limit)
	}
	if err != nil || n == math.MaxInt64 { // a sealed segment gets no more
		return wanted
	}
	return n - hidden
}

// longPoll waits until the fetch is ready, for at most d. All its partitions exist.
func (c *conn) longPoll(d time.Duration) {
	f := &c.fetcher
	if f.waiter == nil {
		f.waiter, f.timer = broker.NewWaiter(), time.NewTimer(d)
	}
	f.timer.Reset(d)
	defer f.timer.Stop()
	watched := make([]*broker.Partition, 0, 16)
	for i := range f.parts {
		watched = append(watched, f.parts[i].p)
		watched[i].Watch(f.waiter)
	}
	defer func() {
		for _, p := range watched {
			p.Unwatch(f.waiter)
		}
	}()
	c.watch()
	defer c.unwatch()
	for over := false; !c.fetchReady() && !over; {
		select {
		case <-f.waiter.C:
		case <-f.timer.C:
			over = true
		case <-c.ctx.Done():
			return
		}
	}
}

// readPartitions reads records and lists the partitions that have news. It returns the bytes read.
func (c *conn) readPartitions() (size int) {
	f := &c.fetcher
	room := min(max(int(f.req.MaxBytes), 0), maxFetchBytes)
	if c.o.FetchRate > 0 {
		room = int(min(int64(room), c.o.FetchRate))
	}
	// A socket passes bytes to the kernel, where a fault is an error. Any other connection would touch them.
	_, socket := c.nc.(*net.TCPConn)
	first := f.first
	for i := range f.parts {
		i = (first + i) % len(f.parts)
		p := &f.parts[i]
		if p.err == nil && p.offset < p.limit && (size < room || size == 0) {
			if c.fetchMemory.scarce() { // keep the remaining memory for the first batch of each response
				room = min(room, freeFetchBytes)
			}
			p.got, p.err = p.f.Fetch(log.FetchRequest{
				From: p.offset, Limit: p.limit, MaxBytes: min(room-size, int(p.maxBytes), maxPartitionBytes),
				AtLeastOne: size == 0, Committed: f.req.IsolationLevel == readCommitted, Borrow: socket,
				Buffer: func(n int) []byte { return c.lease(&p.lease, n) },
			})
			if len(p.got.Bytes) == 0 || p.got.Borrowed() {
				c.endLease(&p.lease)
			}
			if size == 0 { // the first partition with records comes last next time
				f.first = i + 1
			}
			size += len(p.got.Bytes)
		}
	}
	for i := range f.parts {
		p := &f.parts[i]
		if p.err != nil {
			p.bounds = unknownBounds
		}
		if p.err != nil || len(p.got.Bytes) > 0 || p.bounds != p.told {
			p.told, f.answered = p.bounds, append(f.answered, p)
		}
	}
	return size
}

// lease returns a buffer of n bytes. If memory is short, it waits for the first buffer of a response, and returns nil for any
// further one.
func (c *conn) lease(l *fetchLease, n int) []byte {
	c.endLease(l)
	f := &c.fetcher
	if size := bufferSize(n); f.leased+size > freeFetchBytes {
		if c.fetchMemory.tryAcquire(size) != nil && (f.leased > 0 || c.awaitFetchMemory(size) != nil) {
			return nil
		}
		l.charged = size
	}
	l.buf = getBuffer(n)
	f.leased += len(*l.buf)
	return (*l.buf)[:n]
}

func (c *conn) awaitFetchMemory(size int) error {
	c.watch()
	defer c.unwatch()
	return c.fetchMemory.acquire(c.ctx, size)
}

func (c *conn) endLease(l *fetchLease) {
	if l.buf != nil {
		c.fetcher.leased -= len(*l.buf)
		putBuffer(l.buf)
		c.fetchMemory.free(l.charged)
		*l = fetchLease{}
	}
}

// endFetch frees the buffers and the request of the current fetch. It keeps the session, unless that has more than
// maxUnknownPartitions partitions that do not exist.
func (c *conn) endFetch() {
	f := &c.fetcher
	unknown := 0
	for i := range f.parts {
		p := &f.parts[i]
		p.got.Close()
		c.endLease(&p.lease)
		if p.p == nil {
			unknown++
		}
	}
	f.req, f.answered = kmsg.FetchRequest{}, f.answered[:0]
	if unknown > maxUnknownPartitions {
		*f = fetcher{}
	}
}
