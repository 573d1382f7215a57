package engine_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oddName is not UTF-8 and has control characters.
const oddName = "x\xff\x1b[2J\r\u009b"

// showsOddName fails the test unless v prints oddName, and only in escaped form.
func showsOddName(t *testing.T, what string, v any) {
	t.Helper()
	s := fmt.Sprint(v)
	raw := func(r rune) bool { return r == utf8.RuneError || r != '\n' && unicode.IsControl(r) }
	if strings.ContainsFunc(s, raw) || !strings.Contains(s, `\xff`) {
		t.Errorf("%s: %.200q", what, s)
	}
}

type oddAssignor struct{ stream.Assignor }

func (oddAssignor) Name() string { return oddName }

// A group's names survive a restart byte for byte, so its static member returns without a rebalance.
func TestNamesSurviveARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := internals.OnFS(vfs.NewMemory(), stream.Options{MinFree: -1})
		eng := kit.Must(stream.Open("/data", o))(t)
		defer func() { rig.Report(t, eng.Close()) }()
		rig.Create(t, eng, "a", 1)
		config := stream.ConsumerConfig{
			Group: oddName, InstanceID: oddName, Topics: []string{"a"},
			Assignors: []stream.Assignor{oddAssignor{stream.RangeAssignor()}},
		}
		c := rig.NewConsumer(t, eng, config)
		kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Metadata: oddName}}))
		rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: oddName})
		before := kit.Must(eng.Admin().Groups(t.Context()))(t)
		kit.Check(t, eng.Close())

		eng = kit.Must(stream.Open("/data", o))(t)
		after := kit.Must(eng.Admin().Groups(t.Context()))(t)
		kit.Eq(t, "groups", fmt.Sprintf("%#v", after), fmt.Sprintf("%#v", before))
		kit.Eq(t, "id", kit.Must(eng.Admin().Transactions(t.Context()))(t)[0].TransactionalID, oddName)
		c = rig.NewConsumer(t, eng, config)
		kit.Eq(t, "assignment", c.Assignment(), rig.PartitionsOf("a", 0, 1))
		kit.Eq(t, "generation", c.Group().Generation, before[0].Generation)
	})
}

// The metrics page stays valid whatever producers are called, and no two share a label.
func TestNamesInMetrics(t *testing.T) {
	m := stream.Metrics{Producers: map[string]stream.ProducerMetrics{
		oddName: {}, "\xff": {}, "\xfe": {}, `\xff`: {}, `"\xff"`: {}, "\n": {}, `"\n"`: {}, "\xff\n": {},
	}}
	var page strings.Builder
	kit.Check(t, m.WritePrometheus(&page))
	showsOddName(t, "page", &page)
	seen := map[string]bool{}
	for line := range strings.Lines(page.String()) {
		if seen[line] {
			t.Fatalf("twice: %q", line)
		}
		seen[line] = true
	}
}

// Errors, explanations and logs escape names.
func TestNamesAreEscaped(t *testing.T) {
	var logged bytes.Buffer
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		ctx, admin := t.Context(), eng.Admin()
		shows := func(what string, v any) { t.Helper(); showsOddName(t, what, v) }
		errorOf := func(_ any, err error) error { return err }
		explain := func() any { return kit.Must(admin.Explain(ctx, oddName))(t) }
		rig.Create(t, eng, "a", 1)
		shows("unknown group", errorOf(admin.Groups(ctx, oddName)))
		shows("deleting it", admin.DeleteGroup(ctx, oddName))
		for _, name := range []string{
			oddName, "retention.ms", "cleanup.policy", "message.timestamp.type", "min.cleanable.dirty.ratio",
		} {
			shows("setting", admin.AlterTopic(ctx, "a", map[string]string{name: oddName}, oddName))
		}

		config := stream.ConsumerConfig{
			Group: oddName, InstanceID: oddName, Topics: []string{"a"}, MaxPollInterval: time.Second,
			Isolation: stream.ReadCommitted,
		}
		fenced, c := rig.NewConsumer(t, eng, config), rig.NewConsumer(t, eng, config)
		shows("fenced member", errorOf(fenced.Poll(ctx, 1)))
		shows("unassigned topic", c.Seek(rig.TP(oddName, 0), 0))
		shows("group in use", admin.DeleteGroup(ctx, oddName))
		shows("its offsets", admin.SetOffsets(ctx, oddName, stream.Offsets{rig.TP("a", 0): {}}))
		shows("member", explain())
		config.InstanceID, config.Assignors = "", []stream.Assignor{oddAssignor{stream.RangeAssignor()}}
		shows("assignor", errorOf(rig.NewConsumer(t, eng, config).Poll(ctx, 1)))

		tx := kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: oddName}).Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		shows("open transaction", explain())
		rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: oddName})
		shows("fenced producer", tx.Commit(ctx))

		config.Assignors = nil
		rig.NewConsumer(t, eng, config)
		shows("rebalance", explain())
		time.Sleep(2 * time.Second)
		shows("removed member", explain())
		shows("its commit", c.Commit(ctx))
		shows("its poll", errorOf(c.Poll(ctx, 1)))
	}, streamtest.WithOptions(stream.Options{Logger: slog.New(slog.NewJSONHandler(&logged, nil))}))
	showsOddName(t, "log", &logged)
}
