package streamtest_test

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// projectionDB has the value of each event, at the index of its offset.
type projectionDB struct{ events []string }

// projection is a start of a program that writes events, and copies them into its database.
type projection struct {
	*streamtest.Trial[projectionDB]
	c          stream.Client
	visibility stream.Visibility
}

const eventCount = 6

func event(n int) *stream.Record {
	return &stream.Record{Topic: "in", Value: []byte(strconv.Itoa(n))}
}

func (p projection) producer() stream.Producer {
	return kit.Must(p.c.NewProducer(p.Context(), stream.ProducerConfig{}))(p)
}

// eventWriters start to write the events.
var eventWriters = map[string]func(p projection){
	"ProduceSync": func(p projection) {
		producer := p.producer()
		p.Go(func() error {
			for n := range eventCount {
				if _, err := producer.ProduceSync(p.Context(), event(n)); err != nil {
					return err
				}
			}
			return nil
		})
	},
	"Produce in the setup": func(p projection) {
		producer := p.producer()
		for n := range eventCount {
			producer.Produce(p.Context(), event(n), nil)
		}
	},
	"a helper, now and then": func(p projection) {
		p.Go(func() error {
			for n := range eventCount {
				time.Sleep(time.Second)
				streamtest.ProduceRecords(p, p.c, "in", *event(n))
			}
			return nil
		})
	},
	"after a long setup": func(p projection) {
		streamtest.Produce(p, p.c, "in", slices.Repeat([]string{"old"}, 200)...)
		producer := p.producer()
		p.Go(func() error {
			time.Sleep(time.Second)
			return errorOf(producer.ProduceSync(p.Context(), event(0)))
		})
	},
	"AcksWritten": func(p projection) {
		producer := kit.Must(p.c.NewProducer(p.Context(), stream.ProducerConfig{Acks: stream.AcksWritten}))(p)
		for n := range eventCount {
			kit.Must(producer.ProduceSync(p.Context(), event(n)))(p)
		}
	},
	// Virtual time would stand still here if a sync took some of it.
	"under a mutex": func(p projection) {
		producer := p.producer()
		var mutex sync.Mutex
		for n := range eventCount {
			p.Go(func() error {
				mutex.Lock()
				defer mutex.Unlock()
				return errorOf(producer.ProduceSync(p.Context(), event(n)))
			})
		}
	},
}

// store adds the events that the database lacks.
func (p projection) store(rs ...stream.Record) error {
	return p.Do(func(db *projectionDB) {
		for _, r := range rs {
			if r.Offset == int64(len(db.events)) {
				db.events = append(db.events, string(r.Value))
			}
		}
	})
}

// assigned returns a consumer at the first event that the database lacks.
func (p projection) assigned() stream.Consumer {
	var next int
	kit.Check(p, p.View(func(db *projectionDB) { next = len(db.events) }))
	consumer := kit.Must(p.c.NewConsumer(p.Context(), stream.ConsumerConfig{Visibility: p.visibility}))(p)
	kit.Check(p, errors.Join(consumer.Assign(in0), consumer.Seek(in0, int64(next))))
	return consumer
}

// each calls fn for each record until the first error.
func (p projection) each(consumer stream.Consumer, fn func(stream.Record) error) error {
	for r, err := range consumer.Records(p.Context()) {
		if err == nil {
			err = fn(r)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// eventReaders store the events until the workload ends.
var eventReaders = map[string]func(p projection) error{
	"assigned": func(p projection) error {
		return p.each(p.assigned(), func(r stream.Record) error { return p.store(r) })
	},
	"group": func(p projection) error {
		config := shopGroup()
		config.Visibility = p.visibility
		consumer := kit.Must(p.c.NewConsumer(p.Context(), config))(p)
		return p.each(consumer, func(r stream.Record) error {
			if err := p.store(r); err != nil {
				return err
			}
			return consumer.Commit(p.Context())
		})
	},
	"slow database": func(p projection) error {
		return p.each(p.assigned(), func(r stream.Record) error {
			time.Sleep(2 * time.Millisecond)
			return p.store(r)
		})
	},
	"Batches": func(p projection) error {
		for rs, err := range p.assigned().Batches(p.Context(), 100, 5*time.Millisecond) {
			if err == nil {
				err = p.store(rs...)
			}
			if err != nil {
				return err
			}
		}
		return nil
	},
}

// matchesLog checks that the database is not ahead of the log after the crash, and that it then catches up.
func matchesLog(t *streamtest.Trial[projectionDB], c stream.Client, db *projectionDB) {
	kit.Must(c.Admin().EnsureTopic(t.Context(), "in", stream.TopicConfig{}))(t)
	if n := len(streamtest.ReadAll(t, c, "in")); len(db.events) > n {
		t.Fatalf("the database has %d events, and the log %d", len(db.events), n)
	}
	t.Resume()
	streamtest.RequireValues(t, streamtest.ReadAll(t, c, "in"), slices.Clone(db.events)...)
}

// eachProjection runs a subtest for each pair of a writer and a reader. The plain form has some of them.
func eachProjection(
	t *testing.T, visibility stream.Visibility, fn func(*testing.T, func(*streamtest.Trial[projectionDB], stream.Client) error),
) {
	short := []string{"ProduceSync/group", "Produce in the setup/assigned", "a helper, now and then/Batches", "under a mutex/slow database"}
	for writerName, write := range eventWriters {
		for readerName, read := range eventReaders {
			name := writerName + "/" + readerName
			if !kit.Long() && !slices.Contains(short, name) {
				continue
			}
			t.Run(name, func(t *testing.T) {
				fn(t, func(t *streamtest.Trial[projectionDB], c stream.Client) error {
					kit.Must(c.Admin().EnsureTopic(t.Context(), "in", stream.TopicConfig{}))(t)
					p := projection{t, c, visibility}
					write(p)
					return read(p)
				})
			})
		}
	}
}

// A projection that stores events before their sync is found within 100 runs, with the cause.
func TestTortureFindsAProjectionOfUnsyncedEvents(t *testing.T) {
	eachProjection(t, stream.Published, func(t *testing.T, workload func(*streamtest.Trial[projectionDB], stream.Client) error) {
		for _, opts := range kit.Size([][]streamtest.Option{nil}, [][]streamtest.Option{nil, {streamtest.WithFaults()}}) {
			var needed []uint64
			for range tortureFinds() {
				report := streamtest.TortureReport(t, 100, 0, workload, matchesLog, opts...)
				if !strings.Contains(report, "likely cause: unsynced record read") {
					t.Errorf("the report lacks the cause:\n%s", report)
				}
				needed = append(needed, numberAfter(report, "run "))
			}
			slices.Sort(needed)
			t.Logf("with %d options, the finds took %v runs", len(opts), needed)
		}
	})
}

// With the Visibility Durable, the same projections raise no alarm.
func TestTorturePassesAProjectionOfDurableEvents(t *testing.T) {
	eachProjection(t, stream.Durable, func(t *testing.T, workload func(*streamtest.Trial[projectionDB], stream.Client) error) {
		streamtest.Torture(t, 2*tortureRuns(), workload, matchesLog, streamtest.WithFaults())
	})
}
