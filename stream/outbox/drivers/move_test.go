//go:build linux

package drivers

import (
	"fmt"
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
