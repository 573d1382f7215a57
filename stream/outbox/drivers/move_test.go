//go:build linux

package drivers

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Two services move to one cluster, the second while the first runs there. Neither sends a row again.
func TestTwoServicesMove(t *testing.T) {
	ctx, broker := t.Context(), streamtest.Kafka(t)
	client := kit.Must(cluster.Connect(ctx, []string{broker.Addr}, &cluster.Options{Dial: broker.Dial, Logger: discard}))(t)
	defer client.Close()

	worlds := map[string]*world{}
	send := func(name, value string) {
		w := worlds[name]
		w.addRecords(stream.Record{Topic: name, Value: []byte(value)})
		w.relay.Notify()
		kit.Await(t, hang, "the row is sent", func() bool {
			var rows int
			kit.Check(t, w.db.QueryRow(fmt.Sprintf("SELECT count(*) FROM %s WHERE %s", name, pending)).Scan(&rows))
			return rows == 0
		})
	}
	for _, name := range []string{"shop", "bank"} {
		w := newWorld(t, newSQLite(t))
		worlds[name] = w
		w.config.Name = name
		w.exec(w.box().Schema())
		streamtest.CreateTopic(t, w.eng, name, 1)
		w.start()
		send(name, "before")
		w.stop()

		info := kit.Must(cluster.Move(ctx, w.eng, client, cluster.MoveOptions{Switch: true, Topics: []string{name, listTopic}}))(t)
		kit.Eq(t, "notes", info.Notes, nil)
		w.client = client
		w.start()
		send(name, "after")
	}
	for name, w := range worlds {
		w.stop()
		w.start()
		send(name, "restarted")
		w.stop()
		streamtest.RequireValues(t, streamtest.ReadAll(t, client, name), "before", "after", "restarted")
		kit.Eq(t, "warnings of "+name, w.warnings(), "")
	}
}

// A second service with the default name follows the manual. It loses no row and no key of Once, and sends no row again.
func TestMoveRenamesAnOutbox(t *testing.T) {
	onBoth(t, func(w *world) {
		ctx := w.t.Context()
		first := newWorld(w.t, newSQLite(w.t))
		first.connect(cluster.Options{})
		defer first.stop()
		streamtest.CreateTopic(w.t, first.client, "bank", 1)
		first.start()
		sendFirst := func(value string) {
			first.addRecords(stream.Record{Topic: "bank", Value: []byte(value)})
			first.awaitNone(pending)
		}
		sendFirst("before")

		w.send("handled")
		kit.Eq(w.t, "new jobs", w.handleAll(), []string{"handled"})
		w.sendWithoutMarks("unmarked")
		w.add("unsent")
		o := cluster.MoveOptions{Switch: true}
		_, err := cluster.Move(ctx, w.eng, first.client, o)
		kit.Eq(w.t, "the clash is refused", errors.Is(err, cluster.ErrMoveConflict), true)
		o.RenameOutboxes = map[string]string{"runnel_outbox": "shop"}
		kit.Must(cluster.Move(ctx, w.eng, first.client, o))(w.t)

		_, statements, _ := strings.Cut(string(kit.Must(os.ReadFile("../../../docs/kafka/move.md"))(w.t)), "```sql")
		statements, _, _ = strings.Cut(statements, "```")
		w.exec(statements)
		w.config.Name = "shop"
		w.exec(w.box().Schema())
		w.eng = first.eng
		w.client = first.client
		w.start()
		defer w.stop()
		kit.Await(w.t, hang, "the rows are sent", func() bool {
			var rows int
			kit.Check(w.t, w.db.QueryRow("SELECT count(*) FROM shop WHERE "+pending).Scan(&rows))
			return rows == 0
		})
		w.want("handled", "unmarked", "unsent")
		kit.Eq(w.t, "new jobs", w.handleAll(), []string{"unmarked", "unsent"})

		sendFirst("after")
		streamtest.RequireValues(w.t, streamtest.ReadAll(w.t, first.client, "bank"), "before", "after")
		kit.Eq(w.t, "warnings", first.warnings()+w.warnings(), "")
	})
}
