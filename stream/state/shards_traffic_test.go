package state_test

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/wire"
)

// traffic counts what one instance exchanges with its broker.
type traffic struct {
	requests, bytes, connections atomic.Int64
	largestSync                  atomic.Int64 // the request in which a group's leader sends all assignments
}

type countedConn struct {
	net.Conn
	*traffic
	once sync.Once
}

// Write gets one request at a time.
func (c *countedConn) Write(request []byte) (int, error) {
	c.requests.Add(1)
	c.bytes.Add(int64(len(request)))
	if kmsg.Key(binary.BigEndian.Uint16(request[4:])) == kmsg.SyncGroup {
		c.largestSync.Store(max(c.largestSync.Load(), int64(len(request))))
	}
	return c.Conn.Write(request)
}

func (c *countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c *countedConn) Close() error {
	c.once.Do(func() { c.connections.Add(-1) })
	return c.Conn.Close()
}

func (r *rig) connectCounted(counts *traffic) stream.Client {
	dial := func(ctx ctxType, network, address string) (net.Conn, error) {
		conn, err := r.broker.Dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		counts.connections.Add(1)
		return &countedConn{Conn: conn, traffic: counts}, nil
	}
	c := kit.Must(cluster.Connect(r.Context(), []string{r.broker.Addr}, &cluster.Options{Dial: dial}))(r)
	r.Cleanup(func() { _ = c.Close() })
	return c
}

// busiest returns the most requests and the most bytes that any instance has in a second, while fn runs.
func busiest(all []traffic, fn func()) (requests, bytes int64) {
	for i := range all {
		all[i].requests.Store(0)
		all[i].bytes.Store(0)
	}
	began := time.Now()
	fn()
	for i := range all {
		requests = max(requests, all[i].requests.Load())
		bytes = max(bytes, all[i].bytes.Load())
	}
	millis := time.Since(began).Milliseconds()
	return 1000 * requests / millis, 1000 * bytes / millis
}

// With four shards for each instance, an instance has as many requests in a large group as in a small one. With -long -v, this prints
// the rows of the table in bench/results/processors.md.
//
// It runs alone, since the end of any other test reads the stacks of all goroutines, and the largest group has very many.
func TestTrafficOfShards(t *testing.T) {
	for _, instances := range kit.Size([]int{2}, []int{4, 16, 64}) {
		inBubble(t, false, func(r *rig) {
			server := kit.Must(wire.Serve(r.eng, nil, &wire.Options{MaxConnections: 100_000}))(r)
			r.Cleanup(func() { _ = server.Close() })
			r.broker = &streamtest.KafkaBroker{Addr: server.Addr(), Dial: server.Dial}
			shards := 4 * instances
			r.config.Logger = slog.New(slog.NewTextHandler(&r.log, nil))
			all := make([]traffic, instances)
			var last *member
			for i := range all {
				r.client = r.connectCounted(&all[i])
				r.config.Address = fmt.Sprintf("http://meter-%d.meter.billing.svc.cluster.local:8080", i)
				last = r.startShards(shards, summing)
				defer last.run.cancel() // all at once, or the last would have to take all shards
			}
			kit.Advance(kit.Size(5*time.Second, 30*time.Second))
			kit.Eq(r, "owners", len(slices.Compact(slices.Sorted(slices.Values(last.owners())))), instances)

			var records []stream.Record
			for shard := range shards {
				records = append(records, eventRecord(last.keyIn(shard), 1, time.Time{}))
			}
			idleRequests, idleBytes := busiest(all, func() { kit.Advance(kit.Size(time.Second, 10*time.Second)) })
			requests, bytes := busiest(all, func() {
				for range kit.Size(10, 50) {
					streamtest.ProduceRecords(r, r.eng, events.Topic, records...)
					kit.Advance(100 * time.Millisecond)
				}
			})
			kit.Eq(r, "lag", r.metrics().Lag, 0)

			var connections, largestSync int64
			for i := range all {
				connections = max(connections, all[i].connections.Load())
				largestSync = max(largestSync, all[i].largestSync.Load())
			}
			r.Logf("| %d on %d | %d, %d kB | %d, %d kB | %d | %d kB |",
				shards, instances, idleRequests, idleBytes/1000, requests, bytes/1000, connections, largestSync/1000)
			kit.Eq(r, "the requests stay few", idleRequests <= 120 && requests <= 800, true)
		})
	}
}
