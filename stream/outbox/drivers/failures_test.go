//go:build linux

package drivers

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func (w *world) errorOf(id int) (text string) {
	w.t.Helper()
	kit.Check(w.t, w.db.QueryRow("SELECT coalesce(error, '') FROM runnel_outbox WHERE id = $1", id).Scan(&text))
	return text
}

func TestRowsThatCannotBeProduced(t *testing.T) {
	onBoth(t, func(w *world) {
		ctx, admin := w.t.Context(), w.eng.Admin()
		kit.Check(w.t, admin.CreateTopic(ctx, "keyed", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		kit.Check(w.t, admin.AlterTopic(ctx, topic, map[string]string{"max.message.bytes": "2000"}))
		w.config.Producer = stream.ProducerConfig{MaxMessageBytes: 4 << 20, Partitioner: stream.ManualPartitioner()}
		cases := []struct {
			record stream.Record
			change string // of the row
			says   string
		}{
			{stream.Record{Topic: topic, Value: make([]byte, 3000)}, "", "max.message.bytes of topic jobs is 2000"},
			{stream.Record{Topic: topic, Value: make([]byte, 3<<20)}, "", "Config.Producer.MaxMessageBytes is 1048588"},
			{stream.Record{Topic: "keyed"}, "", "requires a key"},
			{stream.Record{Topic: "never"}, "", "the topic does not exist"},
			{stream.Record{Topic: topic, Partition: 1}, "", "jobs"},
			{job("x"), "record = substr(record, 1, 3)", "the column record"},
			{job("x"), "token = 'a,\"b'", "the column token"},
			{job("x"), "topic = '" + listTopic + "'", "the relay's own"},
		}
		good := numbered("job", len(cases))
		for i, tc := range cases {
			w.addRecords(tc.record, job(good[i]))
			if tc.change != "" {
				w.exec("UPDATE runnel_outbox SET "+tc.change+" WHERE id = $1", 2*i+1)
			}
		}
		w.config.Producer.MaxMessageBytes = 0 // the relay has a lower limit than the writer
		w.settle()
		w.want(good...)
		kit.Eq(w.t, "failed rows", w.count("error IS NOT NULL"), len(cases))
		for i, tc := range cases {
			if got := w.errorOf(2*i + 1); !strings.Contains(got, tc.says) {
				w.t.Errorf("row %d has the error %q, want %q", 2*i+1, got, tc.says)
			}
		}
		w.wantLogged("topic=keyed rows=1 first=5")
		kit.Eq(w.t, "a session has failed", strings.Contains(w.log.String(), "trying again"), false)

		// This is the guide's way to send a row after its cause is removed.
		kit.Check(w.t, admin.AlterTopic(ctx, topic, nil, "max.message.bytes"))
		w.exec("UPDATE runnel_outbox SET error = NULL WHERE error IS NOT NULL")
		w.settle()
		w.want(append(good, string(cases[0].record.Value))...)
	})
}

func TestRowsWaitForTheirTopic(t *testing.T) {
	onBoth(t, func(w *world) {
		w.config.Poll = time.Hour
		values := numbered("job", 1200)
		kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), topic))
		w.send(values...)
		kit.Eq(w.t, "failed rows", w.count("error IS NOT NULL"), len(values))
		w.wantLogged("rows=200 first=1001")
		kit.Eq(w.t, "logged lines", strings.Count(w.warnings(), "\n"), 3)

		streamtest.CreateTopic(w.t, w.eng, topic, 1)
		w.send("newer")
		w.want(append(values, "newer")...)
	})
}

func TestWaitingRowsNeedNoNewerRow(t *testing.T) {
	onSQLite(t, func(w *world) {
		kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), topic))
		w.send("a")
		streamtest.CreateTopic(w.t, w.eng, topic, 1)
		time.Sleep(2 * time.Second)
		w.want("a")
	})
}

func TestTopicIsCreatedJustAfterTheRefusal(t *testing.T) {
	for _, lookupErr := range []error{nil, errInjected} {
		onSQLite(t, func(w *world) {
			kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), topic))
			w.withFaults().beforeLookup = func() error {
				return errors.Join(w.eng.Admin().CreateTopic(w.t.Context(), topic, stream.TopicConfig{}), lookupErr)
			}
			w.send("a", "b")
			w.want("a", "b")
			kit.Eq(w.t, "a row has failed", strings.Contains(w.log.String(), "cannot produce"), false)
		})
	}
}

// The failure of a list is not that of its row.
func TestListTopicIsDeletedUnderTheRelay(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.send("a")
		kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), listTopic))
		w.send("b")
		w.want("a", "a", "b")
	})
}

// The largest records that Add takes are produced, a few in each round.
func TestLargeRows(t *testing.T) {
	onBoth(t, func(w *world) {
		size := 1 << 20
		for ; ; size-- {
			if _, _, err := w.box().Statement(job(strings.Repeat("x", size))); err == nil {
				break
			}
		}
		var values []string
		for i := range 12 {
			values = append(values, fmt.Sprintf("%2d", i)+strings.Repeat("x", size-2))
		}
		w.config.Poll = time.Hour
		values = append(values, numbered("small", 100)...)
		w.add(values...)
		w.start()
		kit.Await(w.t, hang, "the pending rows", func() bool { return w.count(pending) == 0 })
		w.want(values...)
		kit.Eq(w.t, "rows in the first list", w.count("list = 1"), 9)
		kit.Eq(w.t, "rows in the second list", w.count("list = 2"), 18)
	})
}

// The producer cannot go on after an abort has failed, and that is what must be logged.
func TestAbortAfterARefusalFails(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.withFaults().failAbort.Store(true)
		w.addRecords(job("a"), stream.Record{Topic: "never"})
		w.settle()
		w.want("a")
		w.wantLogged(errInjected.Error())
	})
}

// A restore gives the id of a refused row to another row, just before the error is stored.
func TestErrorReachesOnlyItsRow(t *testing.T) {
	onSQLite(t, func(w *world) {
		kit.Check(w.t, w.eng.Admin().DeleteTopic(w.t.Context(), topic))
		w.withFaults().beforeLookup = func() error {
			query, args, _ := w.box().Statement(stream.Record{Topic: "probes"})
			_, deleteErr := w.db.Exec("DELETE FROM runnel_outbox")
			_, insertErr := w.db.Exec(query, args...)
			return errors.Join(deleteErr, insertErr)
		}
		w.add("refused")
		w.start()
		time.Sleep(2 * time.Second)
		kit.Eq(w.t, "rows that were sent", w.count("id = 1 AND session IS NOT NULL AND error IS NULL"), 1)
	})
}
