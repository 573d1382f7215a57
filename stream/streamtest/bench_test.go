package streamtest_test

import (
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oneTest holds the cleanups of one simulated test.
type oneTest struct {
	testing.TB
	cleanups []func()
}

func (t *oneTest) Cleanup(fn func()) { t.cleanups = append(t.cleanups, fn) }

// BenchmarkNew opens and closes an engine, and reports the median time of the opening.
func BenchmarkNew(b *testing.B) {
	var took []time.Duration
	for b.Loop() {
		t, begin := &oneTest{TB: b}, time.Now()
		streamtest.New(t)
		took = append(took, time.Since(begin))
		for _, fn := range slices.Backward(t.cleanups) {
			fn()
		}
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Nanoseconds()), "ns/open-p50")
}

// BenchmarkProduceSync measures what the simulated disk adds to an engine in memory.
func BenchmarkProduceSync(b *testing.B) {
	for name, open := range map[string]func(b *testing.B) *stream.Engine{
		"New":        func(b *testing.B) *stream.Engine { return streamtest.New(b) },
		"OpenMemory": func(b *testing.B) *stream.Engine { return kit.Must(stream.OpenMemory(nil))(b) },
	} {
		b.Run(name, func(b *testing.B) {
			eng, r := open(b), &stream.Record{Topic: "t", Value: make([]byte, 100)}
			defer eng.Close()
			streamtest.CreateTopic(b, eng, "t", 1)
			p := kit.Must(eng.NewProducer(b.Context(), stream.ProducerConfig{}))(b)
			for b.Loop() {
				if _, err := p.ProduceSync(b.Context(), r); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
