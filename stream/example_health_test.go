package stream_test

import (
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// While the metadata store has failed, the list of all partitions has an entry for it. The metrics count that entry,
// and the manual's health check fails. All three are well again once the engine has reopened the store.
func TestHealthIncludesTheMetadataStore(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, _ *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		partition := stream.PartitionHealth{TopicPartition: rig.TP("a", 0), State: stream.PartitionOK}
		probe := func() int {
			response := httptest.NewRecorder()
			healthCheck(eng).ServeHTTP(response, httptest.NewRequest("GET", "/healthz", nil))
			return response.Code
		}

		rig.Failing(eng, sim, "/meta/", vfs.OpSync, vfs.OpCreate)
		kit.Is(t, eng.Admin().CreateTopic(ctx, "b", stream.TopicConfig{}), stream.ErrMetaFailed)
		for range 10 { // the engine's attempts to reopen the store fail meanwhile
			all := kit.Must(eng.Admin().Health(ctx))(t)
			kit.Eq(t, "entries", len(all), 2)
			kit.Eq(t, "the partition", all[0], partition)
			kit.Eq(t, "the store's name", all[1].TopicPartition, rig.TP("", -1))
			kit.Eq(t, "the store's state", all[1].State, stream.PartitionFailed)
			kit.Is(t, all[1].Err, stream.ErrMetaFailed, syscall.EIO)
			kit.Eq(t, "the partition by its name", rig.Health(t, eng, rig.TP("a", 0)), partition)
			kit.Eq(t, "failed in the metrics", eng.Metrics().PartitionStates[stream.PartitionFailed], 1)
			kit.Eq(t, "the health check", probe(), http.StatusServiceUnavailable)
			time.Sleep(10 * time.Second)
		}

		sim.Inject(nil)
		time.Sleep(10 * time.Second)
		for _, h := range kit.Must(eng.Admin().Health(ctx))(t) {
			kit.Eq(t, "the state of "+h.String(), h.State, stream.PartitionOK)
		}
		kit.Eq(t, "failed in the metrics", eng.Metrics().PartitionStates[stream.PartitionFailed], 0)
		kit.Eq(t, "the health check", probe(), http.StatusOK)
	})
}
