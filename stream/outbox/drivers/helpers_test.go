//go:build linux

package drivers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const (
	topic     = "jobs"
	listTopic = "_runnel_outbox"

	pending = "session IS NULL AND error IS NULL"

	// hang is how long a test waits for something that must happen.
	hang = 2 * time.Minute
)

var (
	errInjected = errors.New("injected fault")
	discard     = slog.New(slog.DiscardHandler)
)

// world is an application: a database with an outbox, and an engine.
type world struct {
	t *testing.T
	database
	db     *sql.DB // its statements pass through hook
	config outbox.Config
	log    kit.Log
	eng    *stream.Engine
	client stream.Client // if not nil, the relay uses it in place of eng

	hook  atomic.Pointer[hook]
	relay *relay
}

func newWorld(t *testing.T, d database) *world {
	w := &world{t: t, database: d, eng: streamtest.New(t, streamtest.WithOptions(stream.Options{Logger: discard}))}
	w.config = outbox.Config{Dialect: d.Dialect, Logger: slog.New(slog.NewTextHandler(&w.log, nil))}
	streamtest.CreateTopic(t, w.eng, topic, 1)
	streamtest.CreateTopic(t, w.eng, "probes", 1)
	w.openDatabase()
	t.Cleanup(func() {
		w.stop()
		w.closeDatabase()
		if t.Failed() {
			t.Logf("the relay's log:\n%.4000s", w.log.String())
		}
	})
	w.exec(w.box().Schema())
	return w
}

func (w *world) openDatabase() { w.db = w.open(&w.hook) }

func (w *world) closeDatabase() { kit.Check(w.t, w.db.Close()) }

func (w *world) box() *outbox.Outbox { return outbox.New(w.db, w.config) }

func (w *world) exec(query string, args ...any) {
	w.t.Helper()
	kit.Must(w.db.Exec(query, args...))(w.t)
}

// count returns the number of rows of the outbox that match a condition.
func (w *world) count(condition string) (n int) {
	w.t.Helper()
	kit.Check(w.t, w.db.QueryRow("SELECT count(*) FROM runnel_outbox WHERE "+condition).Scan(&n))
	return n
}

func job(value string) stream.Record { return stream.Record{Topic: topic, Value: []byte(value)} }

func jobs(values ...string) (records []stream.Record) {
	for _, value := range values {
		records = append(records, job(value))
	}
	return records
}

func numbered(prefix string, count int) (values []string) {
	for i := range count {
		values = append(values, fmt.Sprint(prefix, i))
	}
	return values
}

// begin returns an open transaction that has added the records.
func (w *world) begin(records ...stream.Record) *sql.Tx {
	w.t.Helper()
	tx := kit.Must(w.db.Begin())(w.t)
	kit.Check(w.t, w.box().Add(w.t.Context(), tx, records...))
	return tx
}

func (w *world) addRecords(records ...stream.Record) {
	w.t.Helper()
	kit.Check(w.t, w.begin(records...).Commit())
}

func (w *world) add(values ...string) {
	w.t.Helper()
	w.addRecords(jobs(values...)...)
}

// relay is a call of Run.
type relay struct {
	*outbox.Outbox
	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

func startRelay(box *outbox.Outbox, client stream.Client) *relay {
	ctx, cancel := context.WithCancel(context.Background())
	r := &relay{Outbox: box, cancel: cancel, done: make(chan struct{})}
	go func() {
		r.err = box.Run(ctx, client)
		close(r.done)
	}()
	return r
}

func (r *relay) ended() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

func (r *relay) stop() error {
	r.cancel()
	<-r.done
	return r.err
}

func (w *world) start() {
	client := w.client
	if client == nil {
		client = w.eng
	}
	w.relay = startRelay(w.box(), client)
}

func (w *world) stop() {
	if w.relay == nil {
		return
	}
	if err := w.relay.stop(); !errors.Is(err, context.Canceled) {
		w.t.Errorf("the relay returned %v", err)
	}
	w.relay = nil
}

// awaitEnd waits for the relay to return an error of this kind.
func (w *world) awaitEnd(kind error) {
	w.t.Helper()
	kit.Await(w.t, hang, "the end of the relay", w.relay.ended)
	if !errors.Is(w.relay.err, kind) {
		w.t.Errorf("the relay returned %v, want %v", w.relay.err, kind)
	}
	w.relay = nil
}

// awaitNone waits until no row matches a condition, or the relay has ended. Each step of the lowest id starts a new
// wait, so that a long backlog is no hang.
func (w *world) awaitNone(condition string) {
	w.t.Helper()
	lowest := func() (id int64) {
		query := "SELECT coalesce(min(id), 0) FROM runnel_outbox WHERE " + condition
		kit.Check(w.t, w.db.QueryRow(query).Scan(&id))
		return id
	}
	for id := lowest(); id != 0 && !w.relay.ended(); id = lowest() {
		kit.Await(w.t, hang, "the rows with "+condition, func() bool { return w.relay.ended() || lowest() != id })
	}
}

// settle starts the relay unless it runs, and waits until no row is pending. A row of its own shows that the relay has
// finished its start.
func (w *world) settle() {
	w.t.Helper()
	if w.relay == nil {
		w.start()
	}
	w.addRecords(stream.Record{Topic: "probes"})
	w.relay.Notify()
	w.awaitNone(pending)
	if w.relay.ended() {
		w.t.Fatalf("the relay returned %v", w.relay.err)
	}
}

// send adds jobs, and waits until they are produced.
func (w *world) send(values ...string) {
	w.t.Helper()
	w.add(values...)
	w.settle()
}

func valuesOf(records []stream.Record) (values []string) {
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}

// want checks the committed values of the topic, and their order.
func (w *world) want(values ...string) {
	w.t.Helper()
	if got := valuesOf(streamtest.ReadAll(w.t, w.eng, topic)); !slices.Equal(got, values) {
		w.t.Fatalf("wrong records: got %d, %.300s; want %d, %.300s", len(got), fmt.Sprint(got), len(values), fmt.Sprint(values))
	}
}

// backUpEngine returns the function that stops the relay, and restores the engine as it is now.
func (w *world) backUpEngine() (restore func()) {
	backup := filepath.Join(w.t.TempDir(), "backup")
	kit.Check(w.t, w.eng.Backup(w.t.Context(), backup))
	return func() {
		w.stop()
		kit.Check(w.t, w.eng.Close())
		dir := filepath.Join(w.t.TempDir(), "data")
		kit.Must(stream.Restore(w.t.Context(), backup, dir, stream.BackupOptions{}))(w.t)
		eng := kit.Must(stream.Open(dir, &stream.Options{Logger: discard}))(w.t)
		w.eng = eng
		w.t.Cleanup(func() {
			w.stop()
			kit.Check(w.t, eng.Close())
		})
	}
}

// onNext calls h in place of the next statement that contains text, and returns whether that has happened.
func (w *world) onNext(text string, h func(run func() error) error) (happened func() bool) {
	var taken, finished atomic.Bool
	w.hook.Store(new(hook(func(query string, run func() error) error {
		if !strings.Contains(query, text) || taken.Swap(true) {
			return run()
		}
		defer finished.Store(true)
		return h(run)
	})))
	return finished.Load
}

// marking is part of the statement that marks the rows of a list.
const marking = "WHERE session IS NULL AND id"

func failBefore(func() error) error    { return errInjected }
func failAfter(run func() error) error { return errors.Join(run(), errInjected) }

// sendWithoutMarks leaves jobs as a crash does between the commit in the engine and the one in the database.
func (w *world) sendWithoutMarks(values ...string) {
	w.t.Helper()
	w.settle()
	r := w.relay
	w.onNext(marking, func(func() error) error {
		r.cancel()
		return errInjected
	})
	w.add(values...)
	r.Notify()
	w.awaitEnd(context.Canceled)
}

// once reports what Once says in a transaction that commits.
func (w *world) once(box *outbox.Outbox, r stream.Record) bool {
	w.t.Helper()
	tx := w.begin()
	first := kit.Must(box.Once(w.t.Context(), tx, &stream.Delivery{Record: r}))(w.t)
	kit.Check(w.t, tx.Commit())
	return first
}

// handleAll returns the values of the topic for which Once says that they are new.
func (w *world) handleAll() (values []string) {
	w.t.Helper()
	for _, r := range streamtest.ReadAll(w.t, w.eng, topic) {
		if w.once(w.box(), r) {
			values = append(values, string(r.Value))
		}
	}
	return values
}

// warnings returns what was logged, without the lines that every test causes.
func (w *world) warnings() (text string) {
	for line := range strings.Lines(w.log.String()) {
		if !strings.Contains(line, "level=INFO") && !strings.Contains(line, "synchronous=OFF") {
			text += line
		}
	}
	return text
}

// dropLease leaves the tables as release 4 has them.
func (w *world) dropLease() {
	w.exec("DROP TABLE runnel_outbox_relays; DROP TABLE runnel_outbox_lease")
}

func (w *world) wantLogged(text string) {
	w.t.Helper()
	kit.Await(w.t, hang, "the logger to say "+text, func() bool { return strings.Contains(w.log.String(), text) })
}

// column returns the sorted column value of one of the application's tables.
func (w *world) column(table string) (values []string) {
	w.t.Helper()
	rows := kit.Must(w.db.Query("SELECT value FROM " + table))(w.t)
	for rows.Next() {
		var value string
		kit.Check(w.t, rows.Scan(&value))
		values = append(values, value)
	}
	kit.Check(w.t, rows.Err())
	slices.Sort(values)
	return values
}
