package stream_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A subdirectory of a file server outlives its topic. Events, the log and Health report it until it is gone, and the
// name can be used meanwhile.
func TestHealthOfAPendingDeletion(t *testing.T) {
	var logged strings.Builder
	logging := func(o *stream.Options) { o.Logger = slog.New(slog.NewTextHandler(&logged, nil)) }
	inBubble(t, logging, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *states) {
		ctx, a := t.Context(), tp("a", 0)
		all := func() (list []string) {
			for _, h := range testkit.Must(eng.Admin().Health(ctx))(t) {
				list = append(list, fmt.Sprint(h.TopicPartition, h.State))
			}
			return list
		}
		create(t, eng, "a", 2)
		fill(t, eng, a, 0, 3)
		id := testkit.Must(eng.Admin().Topics(ctx))(t)[0].ID
		testkit.Check(t, sim.Mkdir("/data/topics/a-0/@eaDir"))
		testkit.Check(t, eng.Admin().DeleteTopic(ctx, "a"))
		synctest.Wait()
		testkit.Eq(t, "events", seen.take(), "a-0 deleting")
		testkit.Eq(t, "logged", strings.Contains(logged.String(), "@eaDir"), true)
		testkit.Eq(t, "state", health(t, eng, a).State, stream.PartitionDeleting)
		containsAll(t, health(t, eng, a).Err, "@eaDir")
		_, err := eng.Admin().Health(ctx, tp("a", 1))
		wantErr(t, err, stream.ErrUnknownTopic)

		create(t, eng, "a", 1)
		fill(t, eng, a, 0, 1)
		testkit.Eq(t, "state", health(t, eng, a).State, stream.PartitionOK)
		testkit.Eq(t, "all", all(), []string{"a-0 ok", "a-0 deleting"})

		testkit.Check(t, sim.Remove(fmt.Sprintf("/data/topics/a-0.%x-delete/@eaDir", id)))
		time.Sleep(11 * time.Second)
		testkit.Eq(t, "events", seen.take(), "a-0 ok")
		testkit.Eq(t, "all", all(), []string{"a-0 ok"})
		testkit.Eq(t, "records", len(readAll(t, eng, a)), 1)
	})
}
