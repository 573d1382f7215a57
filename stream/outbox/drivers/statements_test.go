//go:build linux

package drivers

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// silenceable forwards connections to PostgreSQL. After silence, those that exist swallow all requests, as after a failover.
func silenceable(t *testing.T) (port int, silence func()) {
	listener := kit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { listener.Close() })
	var era atomic.Int64
	forward := func(from net.Conn, born int64) {
		defer from.Close()
		to, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", postgres.Port))
		if err != nil {
			return
		}
		defer to.Close()
		go io.Copy(from, to)
		for buffer := make([]byte, 4096); err == nil; {
			var n int
			if n, err = from.Read(buffer); err == nil && era.Load() == born {
				_, err = to.Write(buffer[:n])
			}
		}
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go forward(conn, era.Load())
		}
	}()
	return listener.Addr().(*net.TCPAddr).Port, func() { era.Add(1) }
}

func TestSilentConnection(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	w.config.StatementTimeout = time.Second
	port, silence := silenceable(t)
	db := w.connectWith(fmt.Sprint(":", postgres.Port), fmt.Sprint(":", port))
	w.relay = startRelay(outbox.New(db, w.config), w.eng)
	w.send("a")
	silence()
	w.send("b")
	w.want("a", "b")
	w.wantLogged("the database has not answered within 1s")
}

func TestDriverThatIgnoresItsDeadline(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.db.SetMaxOpenConns(2)
		w.settle()
		released := make(chan struct{})
		defer close(released)
		w.onNext(marking, func(func() error) error {
			<-released
			return errInjected
		})
		w.atMost("the row", w.deliver("a"), 13*time.Second)
		w.want("a")
		w.wantLogged("has not answered within 10s")
	})
}

// A round that is too large for the time of a transaction is tried with fewer rows.
func TestRoundsShrinkOnASlowLink(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.settle()
		streamtest.SlowRecord(w.t, w.eng, listTopic, 1, 15*time.Second)
		values := numbered("job", 400)
		w.deliver(values...)
		w.want(values...)
		kit.Eq(w.t, "rows in the first list", w.count("list = 1 AND topic = 'jobs'"), 250)
	})
}

// The relay hangs after its records, as if it had died.
func TestJobsWaitBrieflyBehindADeadRelay(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.settle()
		streamtest.SlowRecord(w.t, w.eng, listTopic, 1, time.Hour)
		w.add("a")
		w.relay.Notify()
		time.Sleep(time.Second)
		streamtest.Produce(w.t, w.eng, topic, "direct")
		w.want()
		time.Sleep(10 * time.Second)
		w.want("direct")
	})
}

func TestWeakSyncIsWarnedOf(t *testing.T) {
	const warning = "does not sync each commit"
	for _, mode := range []string{"OFF", "NORMAL", "FULL", "EXTRA"} {
		d := newSQLite(t)
		d.Source = strings.Replace(d.Source, "(OFF)", "("+mode+")", 1)
		w := newWorld(t, d)
		w.settle()
		isWarned := strings.Contains(w.log.String(), warning) && strings.Contains(w.log.String(), `setting="synchronous=`+mode)
		kit.Eq(t, mode+" is warned of", isWarned, mode == "OFF" || mode == "NORMAL")
	}
	w := newWorld(t, database{Source: ":memory:?_pragma=synchronous(OFF)"})
	w.settle()
	kit.Eq(t, "log with a database in memory", w.log.String(), "")

	w = newWorld(t, newPostgres(t))
	w.relay = startRelay(outbox.New(w.connectWith("&", "&synchronous_commit=off&"), w.config), w.eng)
	w.wantLogged(warning)
}

// The transactions read before they write, beside each other and the relay.
func TestSourcesOfTheGuide(t *testing.T) {
	guide := kit.Must(os.ReadFile("../../../docs/guides/outbox.md"))(t)
	sources := regexp.MustCompile("`(sqlite3?)` \\| `file:app.db(\\?.*)`").FindAllStringSubmatch(string(guide), -1)
	kit.Eq(t, "sources in the guide", len(sources), 2)
	for _, found := range sources {
		t.Run(found[1], func(t *testing.T) {
			if !slices.Contains(sql.Drivers(), found[1]) {
				t.Skip("needs cgo")
			}
			w := newWorld(t, newSQLite(t))
			w.closeDatabase()
			w.db = kit.Must(sql.Open(found[1], "file:"+t.TempDir()+"/app.db"+found[2]))(t)
			w.exec(w.box().Schema())
			w.settle()
			errs := make([]error, 4)
			var writers sync.WaitGroup
			for i := range errs {
				writers.Go(func() {
					for range kit.Rounds(15, 250) {
						errs[i] = errors.Join(errs[i], w.readAndAdd())
					}
				})
			}
			writers.Wait()
			kit.Check(t, errors.Join(errs...))
			w.settle()
			kit.Eq(t, "records", len(streamtest.ReadAll(t, w.eng, topic)), len(errs)*kit.Rounds(15, 250))
			kit.Eq(t, "log", w.log.String(), "")
		})
	}
}

func (w *world) readAndAdd() error {
	tx, err := w.db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	defer w.relay.Notify()
	if err := tx.QueryRow("SELECT count(*) FROM runnel_outbox_once").Scan(new(int)); err != nil {
		return err
	}
	if err := w.box().Add(w.t.Context(), tx, job("a")); err != nil {
		return err
	}
	return tx.Commit()
}

func TestTimeoutThatLooksLikeAFencing(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.withFaults().timeOut.Store(true)
		w.send("a")
		w.want("a")
		w.wantLogged("open for more than 10s")
	})
}
