package cluster_test

import (
	"context"
	"database/sql"
	"io"
	"reflect"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/inspect"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// callWithoutContext calls each method of T that takes a context, with nil for it. Methods named in last come last.
func callWithoutContext[T any](t *testing.T, value T, last ...string) {
	methods := reflect.ValueOf(&value).Elem()
	call := func(name string) {
		method := methods.MethodByName(name)
		if method.Type().NumIn() == 0 || method.Type().In(0) != reflect.TypeFor[context.Context]() {
			return
		}
		var args []reflect.Value
		for in := range method.Type().Ins() {
			args = append(args, sampleOf(in))
		}
		if method.Type().IsVariadic() {
			args = args[:len(args)-1]
		}
		kit.Returns(t, hang, name, func() {
			defer func() {
				if v := recover(); v != nil {
					t.Errorf("%s panics: %v", name, v)
				}
			}()
			if results := method.Call(args); len(results) == 1 && results[0].Type().CanSeq2() {
				for range results[0].Seq2() {
					break
				}
			}
		})
	}
	postponed := map[string]bool{}
	for _, name := range last {
		postponed[name] = true
	}
	for method := range methods.Type().Methods() {
		if !postponed[method.Name] {
			call(method.Name)
		}
	}
	for _, name := range last {
		call(name)
	}
}

// sampleOf returns an argument that takes a call past its first checks.
func sampleOf(typ reflect.Type) reflect.Value {
	for _, sample := range []any{
		"t", 1, tp("t", 0), &stream.Record{Topic: "t"}, []stream.Record{{Topic: "t"}}, stream.Offsets{tp("t", 0): {}},
		stream.QueueConfig{Group: "q", Topics: []string{"t"}}, stream.ProducerConfig{TransactionalID: "nil context"},
	} {
		if reflect.TypeOf(sample) == typ {
			return reflect.ValueOf(sample)
		}
	}
	return reflect.Zero(typ)
}

// A nil context counts as context.Background in every call (F17).
func TestNilContext(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 100)
		callWithoutContext(t, c)
		if eng, ok := c.(*stream.Engine); ok {
			kit.Check(t, eng.Verify(context.Context(nil), func(*stream.CorruptError) {}))
		}
		if q, err := c.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}); err == nil {
			callWithoutContext(t, q, "Close")
		}
		callWithoutContext(t, newConsumer(t, c, stream.ConsumerConfig{
			Group: "t", Topics: []string{"t"}, Reset: stream.ResetEarliest,
		}), "SeekToTime", "Close")
		callWithoutContext(t, newProducer(t, c, stream.ProducerConfig{Name: "p"}), "Close")
		transactional := newProducer(t, c, stream.ProducerConfig{TransactionalID: "nil context"})
		callWithoutContext(t, kit.Must(transactional.Begin(t.Context()))(t), "Commit", "Abort")
		callWithoutContext(t, c.Admin(), "DeleteGroup", "DeleteTopic")
	})
}

// A nil client is an error, also as the nil *Engine of an Open that has failed. So is a nil producer.
func TestNilClient(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx := t.Context()
		errOf := func(_ any, err error) error { return err }
		for _, c := range []stream.Client{nil, (*stream.Engine)(nil)} {
			var listErr error
			for _, err := range cron.List(ctx, c) {
				listErr = err
			}
			for name, err := range map[string]error{
				"JobsOf":          stream.JobsOf(c, "q").Pause(ctx),
				"EraseKeys":       errOf(stream.EraseKeys(ctx, c, "t", []byte("key"))),
				"job.Open":        errOf(job.Open(ctx, c, job.Config{Name: "q"})),
				"cron.Run":        cron.Run(ctx, c, cron.Config{Jobs: []cron.Job{{Name: "a", Schedule: "@daily", Topic: "t"}}}),
				"cron.Open":       errOf(cron.Open(ctx, c, cron.SchedulerConfig{})),
				"cron.List":       listErr,
				"Outbox.Run":      outbox.New(new(sql.DB), outbox.Config{}).Run(ctx, c),
				"state.New":       errOf(state.New(c, state.Config{Name: "p"})),
				"state.NewShards": errOf(state.NewShards(c, state.Config{Name: "p"}, 1, func(*state.Processor) {})),
				"state.Export":    state.Export(ctx, c, "p", io.Discard, state.ExportOptions{}),
				"state.Import":    errOf(state.Import(ctx, c, "p", strings.NewReader(""), state.ImportOptions{})),
				"Move":            errOf(cluster.Move(ctx, eng, c, cluster.MoveOptions{})),
				"NewMonitor":      cluster.NewMonitor(c).Metrics().Err,
				"History.Check":   new(streamtest.History).Check(ctx, c),
			} {
				kit.ErrorOf(t, name, err, stream.ErrInvalidConfig)
			}
		}
		kit.Is(t, inspect.Serve(nil), stream.ErrInvalidConfig)

		q := kit.Must(job.Open(ctx, eng, job.Config{Name: "q"}))(t)
		kit.Says(t, errOf(q.Jobs().Enqueue(ctx, nil, &stream.Record{Topic: "q"})), stream.ErrInvalidConfig, "producer")
	})
}

// A nil record is refused like any other invalid one.
func TestNilRecord(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		p := newProducer(t, c, stream.ProducerConfig{Interceptors: []stream.ProducerInterceptor{hooks{}}})
		_, err := p.ProduceSync(t.Context(), nil)
		kit.ErrorOf(t, "ProduceSync", err, stream.ErrInvalidRecord)
		result := make(chan error, 1)
		p.Produce(t.Context(), nil, func(_ stream.Receipt, err error) { result <- err })
		kit.ErrorOf(t, "Produce", <-result, stream.ErrInvalidRecord)
	})
}
