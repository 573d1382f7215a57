//go:build linux

package drivers

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const projectionSchema = `
CREATE TABLE bookmarks (part int PRIMARY KEY, latest text, previous text);
CREATE TABLE sales (value text)`

// project is the projection of examples/offsets.md. It is tested in this module, which has the drivers.
func project(ctx context.Context, client stream.Client, db *sql.DB) error {
	c, err := client.NewConsumer(ctx, stream.ConsumerConfig{
		Topics: []string{"orders"}, Reset: stream.ResetNone,
	})
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	marks := map[int32]string{} // what this run has last seen in the table
	for _, tp := range c.Assignment() {
		var mark string
		row := db.QueryRowContext(ctx, "SELECT coalesce(max(latest), '') FROM bookmarks WHERE part = $1", tp.Partition)
		if err := row.Scan(&mark); err != nil {
			return err
		}
		if err := c.SeekToBookmark(ctx, tp, mark); err != nil {
			return err
		}
		marks[tp.Partition] = mark
	}
	for records, err := range c.Batches(ctx, 500, 0) {
		if err != nil {
			return err
		}
		if err := storeBatch(ctx, db, c, marks, records); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// storeBatch writes the rows of the records and their bookmarks in one transaction.
func storeBatch(ctx context.Context, db *sql.DB, c stream.Consumer, marks map[int32]string, records []stream.Record) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	const advance = `INSERT INTO bookmarks VALUES ($1, $2, '')
		ON CONFLICT (part) DO UPDATE SET previous = bookmarks.latest, latest = $2 RETURNING previous`
	for _, r := range records {
		var previous string
		mark := c.Bookmark(r)
		if err := tx.QueryRowContext(ctx, advance, r.Partition, mark).Scan(&previous); err != nil {
			return err
		}
		if previous != marks[r.Partition] { // a second instance has run, or the database has lost commits
			return errors.New("the stored bookmark has changed")
		}
		marks[r.Partition] = mark
		if _, err := tx.ExecContext(ctx, "INSERT INTO sales VALUES ($1)", string(r.Value)); err != nil {
			return err
		}
	}
	return tx.Commit()
}

// After any crash, SQLite has each committed record of the log once, and no other. The orders are not synced, some are
// aborted, and a restart gives lost offsets to other orders.
func TestProjectionUnderTorture(t *testing.T) {
	type machine struct {
		database
		starts int
	}
	newMachine := func() machine {
		d := newSQLite(t)
		db := d.open(nil)
		defer db.Close()
		kit.Must(db.Exec(projectionSchema))(t)
		return machine{database: d}
	}

	streamtest.Torture(t, kit.Rounds(12, 500), func(t *streamtest.Trial[machine], c stream.Client) error {
		var started machine
		err := t.Do(func(m *machine) {
			if m.starts == 0 {
				*m = newMachine()
			}
			m.starts++
			started = *m
		})
		if err != nil {
			return err
		}
		if _, err := c.Admin().EnsureTopic(t.Context(), "orders", stream.TopicConfig{Partitions: 2}); err != nil {
			return err
		}
		t.Go(func() error { return placeOrders(t.Context(), c, started.starts) })

		var asStep atomic.Pointer[hook] // a crash can come before or after each statement
		asStep.Store(new(hook(func(_ string, run func() error) error {
			var statementErr error
			crashErr := t.Do(func(*machine) { statementErr = run() })
			return errors.Join(crashErr, statementErr)
		})))
		db := started.open(&asStep)
		defer db.Close()
		return project(t.Context(), c, db)
	}, func(t *streamtest.Trial[machine], c stream.Client, m *machine) {
		t.Resume()
		db := m.open(nil)
		defer db.Close()
		var sales string
		kit.Check(t, db.QueryRow("SELECT group_concat(value) FROM sales").Scan(&sales))
		streamtest.RequireValuesInAnyOrder(t, streamtest.ReadAll(t, c, "orders"), strings.Split(sales, ",")...)
	})
}

// placeOrders writes orders whose names are those of this start alone: plain ones, and transactions,
// of which it aborts every other one.
func placeOrders(ctx context.Context, c stream.Client, start int) error {
	plain, err := c.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	defer plain.Close(ctx)
	transactional, err := c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "shop"})
	if err != nil {
		return err
	}
	defer transactional.Close(ctx)
	order := func(kind string, n int) *stream.Record {
		name := fmt.Appendf(nil, "%s %d of start %d", kind, n, start)
		return &stream.Record{Topic: "orders", Key: name, Value: name}
	}

	for n := range 4 {
		if _, err := plain.ProduceSync(ctx, order("plain", n)); err != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
		tx, err := transactional.Begin(ctx)
		if err != nil {
			return err
		}
		if _, err := tx.ProduceSync(ctx, order("transactional", n)); err != nil {
			return err
		}
		end := tx.Commit
		if n%2 == 1 {
			end = tx.Abort
		}
		if err := end(ctx); err != nil {
			return err
		}
	}
	return nil
}

// projection is a world with the topic and the tables of project.
type projection struct{ *world }

const bookmarkChanged = "the stored bookmark has changed"

var firstOrders = stream.TopicPartition{Topic: "orders"}

func newProjection(w *world) projection {
	streamtest.CreateTopic(w.t, w.eng, "orders", 1)
	w.exec(projectionSchema)
	return projection{w}
}

func (p projection) produce(values ...string) { streamtest.Produce(p.t, p.eng, "orders", values...) }

// runFor runs the projection for a span of virtual time, and wants it to end with an error of this kind.
func (p projection) runFor(d time.Duration, kind error) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), d)
	defer cancel()
	client := p.client
	if client == nil {
		client = p.eng
	}
	if err := project(ctx, client, p.db); !errors.Is(err, kind) {
		p.t.Errorf("the projection returned %v, want %v", err, kind)
	}
}

func (p projection) catchUp() {
	p.t.Helper()
	p.runFor(time.Minute, context.DeadlineExceeded)
}

func (p projection) wantSales(values ...string) {
	p.t.Helper()
	if got := p.column("sales"); !slices.Equal(got, values) {
		p.t.Errorf("the sales are %q, want %q", got, values)
	}
}

// onEngineAndCluster runs a test with an engine, and with a client that speaks Kafka's protocol to one.
func onEngineAndCluster(t *testing.T, test func(p projection)) {
	t.Run("engine", func(t *testing.T) {
		onSQLite(t, func(w *world) { test(newProjection(w)) })
	})
	t.Run("cluster", func(t *testing.T) {
		onSQLite(t, func(w *world) {
			broker := streamtest.Kafka(w.t)
			client := kit.Must(cluster.Connect(w.t.Context(), []string{broker.Addr}, &cluster.Options{Dial: broker.Dial}))(w.t)
			defer client.Close()
			w.eng = broker.Engine
			w.client = client
			test(newProjection(w))
		})
	})
}

// The database gets no record that a power cut takes back, and so does not miss the one that gets its offset.
func TestProjectionIsNotAheadAfterAPowerCut(t *testing.T) {
	onSQLite(t, func(w *world) {
		p := newProjection(w)
		p.produce("a")
		streamtest.SlowNextSync(w.t, w.eng, "orders", time.Hour)
		producer := kit.Must(w.eng.NewProducer(w.t.Context(), stream.ProducerConfig{}))(w.t)
		producer.Produce(w.t.Context(), &stream.Record{Topic: "orders", Value: []byte("lost")}, nil)
		p.runFor(time.Millisecond, context.DeadlineExceeded)
		w.eng = streamtest.PowerCut(w.t, w.eng)
		p.produce("b")
		p.catchUp()
		p.wantSales("a", "b")
	})
}

// Retention may remove what the database has. If it removes more, the projection stops and stores nothing.
func TestProjectionStopsAtAGap(t *testing.T) {
	onEngineAndCluster(t, func(p projection) {
		removeBefore := func(offset int64) {
			kit.Check(p.t, p.eng.Admin().DeleteRecords(p.t.Context(), map[stream.TopicPartition]int64{firstOrders: offset}))
		}
		p.produce("a")
		p.catchUp()
		p.produce("b")
		removeBefore(1)
		p.catchUp()
		p.produce("c", "d")
		removeBefore(3)
		p.runFor(time.Minute, stream.ErrOffsetOutOfRange)
		p.wantSales("a", "b")
	})
}

// A partition is read from its first record, whether it is added while the projection is down or while it runs. On a
// cluster, the latter takes a restart.
func TestProjectionReadsAddedPartitions(t *testing.T) {
	onEngineAndCluster(t, func(p projection) {
		add := func(partition int32, value string) {
			kit.Check(p.t, p.eng.Admin().AddPartitions(p.t.Context(), "orders", int(partition)+1))
			streamtest.ProduceRecords(p.t, p.eng, "orders", stream.Record{Partition: partition, Value: []byte(value)})
		}
		p.produce("a")
		p.catchUp()
		add(1, "b")
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			if isCluster := p.client != nil; isCluster {
				p.runFor(time.Minute, stream.ErrNoOffset)
			}
			p.catchUp()
		}()
		time.Sleep(time.Second)
		add(2, "c")
		<-stopped
		p.wantSales("a", "b", "c")
	})
}

// Both databases take the statements. A run resumes at the stored bookmark, and a batch that repeats one is rolled back whole.
func TestProjectionOnBothDatabases(t *testing.T) {
	onBoth(t, func(w *world) {
		p := newProjection(w)
		p.produce("a", "b")
		records := streamtest.ReadAll(w.t, w.eng, "orders")
		c := kit.Must(w.eng.NewConsumer(w.t.Context(), stream.ConsumerConfig{Topics: []string{"orders"}}))(w.t)
		defer c.Close(w.t.Context())
		kit.Check(w.t, storeBatch(w.t.Context(), w.db, c, map[int32]string{}, records[:1]))
		kit.Contains(w.t, fmt.Sprint(storeBatch(w.t.Context(), w.db, c, map[int32]string{}, records)), bookmarkChanged)
		p.wantSales("a")

		stop := streamtest.Go(w.t, func(ctx context.Context) error {
			err := project(ctx, w.eng, w.db)
			return cmp.Or(ctx.Err(), err) // a commit that is stopped has an error of its own
		})
		defer stop()
		kit.Await(w.t, hang, "the second sale", func() bool { return len(p.column("sales")) > 1 })
		p.wantSales("a", "b")
	})
}

// Of two instances that get the same record, one stores it, and the other stops.
func TestProjectionRunsTwice(t *testing.T) {
	onSQLite(t, func(w *world) {
		p := newProjection(w)
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
		defer cancel()
		ended := make(chan error, 2)
		for range 2 {
			go func() { ended <- project(ctx, w.eng, w.db) }()
		}
		synctest.Wait()
		p.produce("a")
		kit.Contains(w.t, fmt.Sprint(<-ended), bookmarkChanged)
		kit.Is(w.t, <-ended, context.DeadlineExceeded)
		p.wantSales("a")
	})
}

// A restored log gives an error, also when it has grown past the bookmark. The guide's remedy then skips no new record.
func TestProjectionAfterARestore(t *testing.T) {
	onSQLite(t, func(w *world) {
		p := newProjection(w)
		p.produce("a")
		restore := w.backUpEngine()
		p.produce("b")
		p.catchUp()
		restore()
		p.runFor(time.Minute, stream.ErrOffsetOutOfRange)
		p.produce("c", "d")
		lost, _ := errors.AsType[*stream.LostError](project(w.t.Context(), w.eng, w.db))
		kit.Eq(w.t, "error", lost, &stream.LostError{TopicPartition: firstOrders, Offset: 2, From: 1})
		p.wantSales("a", "b")

		w.exec(fmt.Sprintf("UPDATE bookmarks SET latest = '%d'", lost.From))
		p.catchUp()
		p.wantSales("a", "b", "c", "d")
	})
}

// The changelog's statement turns the offsets of the earlier recipe into bookmarks.
func TestProjectionContinuesAtBareOffsets(t *testing.T) {
	onSQLite(t, func(w *world) {
		p := newProjection(w)
		p.produce("a", "b")
		w.exec(`CREATE TABLE offsets (part int PRIMARY KEY, next bigint); INSERT INTO offsets VALUES (0, 1);
			INSERT INTO bookmarks SELECT part, CAST(next AS text), '' FROM offsets`)
		p.catchUp()
		p.wantSales("b")
	})
}

// A database that loses commits while the projection runs, as in a failover, stops it. The next run stores those records again.
func TestProjectionAfterLostCommits(t *testing.T) {
	for _, loss := range []string{
		"DELETE FROM sales WHERE value = 'b'; UPDATE bookmarks SET latest = previous",
		"DELETE FROM sales; DELETE FROM bookmarks",
	} {
		onSQLite(t, func(w *world) {
			p := newProjection(w)
			p.produce("a", "b")
			ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
			defer cancel()
			ended := make(chan error)
			go func() { ended <- project(ctx, w.eng, w.db) }()
			time.Sleep(5 * time.Second)
			w.exec(loss)
			p.produce("c")
			kit.Contains(w.t, fmt.Sprint(<-ended), bookmarkChanged)
			p.catchUp()
			p.wantSales("a", "b", "c")
		})
	}
}
