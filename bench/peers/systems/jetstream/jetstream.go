// Package jetstream adapts an embedded NATS server that opens no socket: a file stream for each partition.
package jetstream

import (
	"context"
	"errors"
	"math"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"

	"github.com/runnelmq/runnel/bench/store"
)

const (
	timeout     = time.Minute
	atomicBatch = 1000 // the server's limit, in messages
)

type log struct {
	ctx      context.Context
	config   store.Config
	server   *server.Server
	conn     *nats.Conn
	js       jetstream.JetStream
	streams  []jetstream.Stream
	subjects []string
}

// Open is a store.Open.
func Open(ctx context.Context, c store.Config) (store.Log, error) {
	return open(ctx, c, jetstream.LimitsPolicy)
}

func open(ctx context.Context, c store.Config, retention jetstream.RetentionPolicy) (*log, error) {
	s, err := server.NewServer(&server.Options{
		JetStream: true, StoreDir: c.Dir, SyncAlways: c.Synced, DontListen: true, NoLog: true, NoSigs: true,
	})
	if err != nil {
		return nil, err
	}
	s.Start()
	l := &log{ctx: ctx, config: c, server: s}
	if err := l.connect(retention); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func (l *log) connect(retention jetstream.RetentionPolicy) (err error) {
	if !l.server.ReadyForConnections(timeout) {
		return errors.New("the NATS server did not start")
	}
	if l.conn, err = nats.Connect("", nats.InProcessServer(l.server), nats.Timeout(timeout)); err != nil {
		return err
	}
	if l.js, err = jetstream.New(l.conn, jetstream.WithDefaultTimeout(timeout)); err != nil {
		return err
	}
	for p := range l.config.Partitions {
		name := "p" + strconv.Itoa(p)
		s, err := l.js.CreateStream(l.ctx, jetstream.StreamConfig{
			Name: name, Storage: jetstream.FileStorage, Retention: retention,
			AllowDirect: true, AllowAtomicPublish: true, AllowBatchPublish: true,
		})
		if err != nil {
			return err
		}
		l.streams, l.subjects = append(l.streams, s), append(l.subjects, name)
	}
	return nil
}

func (l *log) Close() error {
	l.conn.Close()
	l.server.Shutdown()
	l.server.WaitForShutdown()
	return nil
}

func (l *log) Append(key, value []byte) error {
	_, err := l.js.Publish(l.ctx, l.subjects[store.PartitionOf(key, len(l.subjects))], store.Join(key, value))
	return err
}

func (l *log) Writer() (store.Writer, error) {
	if l.config.Synced {
		return &atomicWriter{log: l, batches: make([][]*nats.Msg, len(l.streams))}, nil
	}
	return &fastWriter{log: l, open: make([]jetstreamext.FastPublisher, len(l.streams))}, nil
}

// window returns how many messages may be in flight at once.
func (l *log) window() int { return min(2000, max(2, 4*store.BatchBytes/l.config.ValueSize)) }

// atomicWriter publishes atomic batches, each to one stream. The server syncs once for each.
type atomicWriter struct {
	*log
	batches [][]*nats.Msg // by partition
}

func (w *atomicWriter) Add(partition int, key, value []byte) error {
	m := nats.NewMsg(w.subjects[partition])
	m.Data = store.Join(key, value)
	w.batches[partition] = append(w.batches[partition], m)
	if len(w.batches[partition]) == atomicBatch {
		return w.publish(partition)
	}
	return nil
}

func (w *atomicWriter) publish(partition int) error {
	batch := w.batches[partition]
	if len(batch) == 0 {
		return nil
	}
	w.batches[partition] = batch[:0]
	_, err := jetstreamext.PublishMsgBatch(w.ctx, w.js, batch)
	return err
}

func (w *atomicWriter) Flush() error {
	for partition := range w.batches {
		if err := w.publish(partition); err != nil {
			return err
		}
	}
	return nil
}

// fastWriter uses fast-ingest batches, which share acknowledgements.
type fastWriter struct {
	*log
	open []jetstreamext.FastPublisher
	data []byte
}

func (w *fastWriter) Add(partition int, key, value []byte) (err error) {
	if w.open[partition] == nil {
		w.open[partition], err = jetstreamext.NewFastPublisher(w.js,
			jetstreamext.FastPublishFlowControl{Flow: uint16(w.window() / 2), AckTimeout: timeout})
		if err != nil {
			return err
		}
	}
	w.data = append(append(w.data[:0], key...), value...)
	_, err = w.open[partition].Add(w.subjects[partition], w.data)
	return err
}

func (w *fastWriter) Flush() error {
	defer clear(w.open)
	for _, p := range w.open {
		if p != nil {
			if _, err := p.Close(w.ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *log) Scan(partition int, visit store.Visit) error {
	info, err := l.streams[partition].Info(l.ctx)
	if err != nil {
		return err
	}
	return l.read(l.ctx, partition, int64(info.State.Msgs), visit)
}

func (l *log) Follow(ctx context.Context, visit store.Visit) error {
	return l.read(ctx, 0, math.MaxInt64, visit)
}

// read counts the offsets itself: an ordered consumer has checked the sequence numbers.
func (l *log) read(ctx context.Context, partition int, end int64, visit store.Visit) error {
	c, err := l.streams[partition].OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{})
	if err != nil {
		return err
	}
	messages, err := c.Messages(jetstream.PullMaxMessages(l.window()))
	if err != nil {
		return err
	}
	defer messages.Stop()
	defer context.AfterFunc(ctx, messages.Stop)()
	for offset := range end {
		m, err := messages.Next()
		if err != nil {
			return err
		}
		if err := visit.Joined(m.Data(), offset); err != nil {
			return err
		}
	}
	return nil
}

func (l *log) Getter() (store.Get, error) {
	return func(offset int64, visit store.Visit) error {
		m, err := l.streams[0].GetMsg(l.ctx, uint64(offset+1))
		if err != nil {
			return err
		}
		return visit.Joined(m.Data, int64(m.Sequence)-1)
	}, nil
}
