package web_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The overview names a failed metadata store until it is reopened, also if more partitions have failed than it lists.
func TestFailedMetadataStore(t *testing.T) {
	for offline, figure := range map[int32]string{0: "1 in trouble", 25: "26 in trouble"} {
		streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
			h := localPage(eng, nil)
			streamtest.CreateTopic(t, eng, "t", 25)
			var lifts []func()
			for n := range offline {
				lifts = append(lifts, streamtest.TakeOffline(t, eng, "t", n))
			}
			liftStore := streamtest.FailMetadata(t, eng)
			kit.Is(t, eng.Admin().CreateTopic(t.Context(), "u", stream.TopicConfig{}), stream.ErrMetaFailed)
			shows(t, get(t, h, "?"), figure, "<th>The metadata store</th>", "injected by streamtest")

			liftStore()
			for _, lift := range lifts {
				lift()
			}
			shows(t, get(t, h, "?"), "Healthy")
		})
	}
}
