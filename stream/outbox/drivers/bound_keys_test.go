//go:build linux

package drivers

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The relay's rows pass the bound of their key, and count towards it.
func TestRelayPassesAFullKey(t *testing.T) {
	onSQLite(t, func(w *world) {
		defer w.stop()
		ctx := w.t.Context()
		kit.Must(w.eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{topic}, MaxOpenJobsPerKey: 1}))(w.t)
		for _, value := range []string{"a", "b", "c"} {
			w.addRecords(stream.Record{Topic: topic, Key: []byte("key"), Value: []byte(value)})
			w.settle()
		}
		w.want("a", "b", "c")
		p := kit.Must(w.eng.NewProducer(ctx, stream.ProducerConfig{FailWhenFull: true}))(w.t)
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: topic, Key: []byte("key")})
		kit.Says(w.t, err, stream.ErrFull, "MaxOpenJobsPerKey")
	})
}
