package cluster_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/processor/repair"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

var (
	lookRights    = []string{"Read topic _runnel_state.$"}
	rewriteRights = slices.Concat(lookRights, []string{
		"Write topic _runnel_state.$", "DescribeConfigs topic _runnel_state.$", "Write transactional_id _runnel_state.$",
		"Read topic $",
	})
	replaceRights = append(slices.Clip(rewriteRights), "Read group $")

	readerTask = task{name: "state reader", rights: lookRights, prepare: rightsRun.countInput,
		do: func(r rightsRun) error {
			return r.readCount(r.name, 1, func(ctx context.Context, p *state.Processor) error { return p.Wait(ctx, stream.Receipt{Topic: r.name}) })
		}}
	exportTask = task{name: "state export", rights: lookRights, prepare: rightsRun.countInput,
		do: func(r rightsRun) error {
			_, err := r.exportEdited()
			return err
		}}
	replaceTask = task{name: "state import in place", rights: replaceRights, prepare: rightsRun.countInput,
		do: func(r rightsRun) error { return r.importEdited(r.name, state.ImportOptions{Replace: true}) }}
	recomputeTask = task{name: "state import without positions", rights: append(slices.Clip(rewriteRights), "Delete group $"),
		prepare: rightsRun.countInput,
		do: func(r rightsRun) error {
			return r.importEdited(r.name, state.ImportOptions{Replace: true, Recompute: true, Keep: []string{inputCounts.Name}})
		}}
	repeatTask = task{name: "state import repeated", rights: replaceRights, prepare: rightsRun.countInput, do: rightsRun.importTwice}
	renameTask = task{name: "state import under a new name", prepare: rightsRun.countInput,
		rights: slices.Concat(lookRights, []string{
			"Create topic _runnel_state.$.new", "Read topic _runnel_state.$.new", "Write topic _runnel_state.$.new",
			"Write transactional_id _runnel_state.$.new", "Read group $.new", "Describe group $", "Read topic $",
		}),
		do: func(r rightsRun) error { return r.importEdited(r.name+".new", state.ImportOptions{}) }}
	deleteStateTask = task{name: "state delete", rights: []string{"Delete topic _runnel_state.$", "Delete group $"},
		needsKafka: true, // kfake refuses to list a group's offsets in hidden topics, which Kafka leaves out
		prepare:    rightsRun.countInput, do: func(r rightsRun) error { return repair.Delete(r.ctx, r.Client, r.name) }}
)

var inputCounts = state.Table[int]{Name: "counts"}

// countInput runs a processor that counts the one record of the topic.
func (r rightsRun) countInput() {
	p := r.newProcessor()
	input := state.Input[string]{Topic: r.name, Codec: stream.StringCodec()}
	input.Handle(p, func(_ context.Context, tx *state.Tx, _ state.Record[string]) error {
		count, _ := inputCounts.Get(tx, "all")
		inputCounts.Put(tx, "all", count+1)
		return nil
	})
	kit.Check(r, r.whileRunning(p, p.CatchUp))
}

// readCount checks what a reader sees after wait.
func (r rightsRun) readCount(processor string, want int, wait func(context.Context, *state.Processor) error) error {
	p := kit.Must(state.New(r.Client, state.Config{Name: processor, ReadOnly: true, Logger: slog.New(slog.DiscardHandler)}))(r)
	return r.whileRunning(p, func(ctx context.Context) error {
		return cmp.Or(wait(ctx, p), p.View(ctx, func(v *state.View) error {
			if got, _ := inputCounts.Get(v, "all"); got != want {
				return fmt.Errorf("the count is %d, want %d", got, want)
			}
			return nil
		}))
	})
}

// exportEdited returns an export in which the count is 7.
func (r rightsRun) exportEdited() (string, error) {
	var file bytes.Buffer
	if err := state.Export(r.ctx, r.Client, r.name, &file, state.ExportOptions{}); err != nil {
		return "", err
	}
	kit.Contains(r, file.String(), `"key":"all","value":1`)
	return strings.Replace(file.String(), `"value":1`, `"value":7`, 1), nil
}

func (r rightsRun) importEdited(processor string, o state.ImportOptions) error {
	file, err := r.exportEdited()
	if err != nil {
		return err
	}
	return r.importAndRead(processor, file, o)
}

func (r rightsRun) importAndRead(processor, file string, o state.ImportOptions) error {
	o.Logger = slog.New(slog.DiscardHandler)
	if _, err := state.Import(r.ctx, r.Client, processor, strings.NewReader(file), o); err != nil {
		return err
	}
	return r.readCount(processor, 7, func(ctx context.Context, p *state.Processor) error { return p.CatchUp(ctx) })
}

// importTwice interrupts an import in the middle of a transaction, and repeats it.
func (r rightsRun) importTwice() error {
	file, err := r.exportEdited()
	if err != nil {
		return err
	}
	const entry = `{"table":"counts"`
	var padding strings.Builder // for more than one transaction
	for i := range 100 {
		fmt.Fprintf(&padding, `{"table":"padding","key":"%d","value":"%0*d"}`+"\n", i, 64<<10, 0)
	}
	padded := strings.Replace(file, entry, padding.String()+entry, 1)

	ctx, interrupt := context.WithCancel(r.ctx)
	defer interrupt()
	_, err = repair.Import(ctx, r.Client, r.name, strings.NewReader(padded), repair.Options{Replace: true}, func(stage string, _, _ int64) {
		if stage == "writing the state" {
			interrupt()
		}
	})
	if ctx.Err() == nil {
		return cmp.Or(err, errors.New("the import was not interrupted"))
	}
	_, err = r.exportEdited()
	kit.Contains(r, fmt.Sprint(err), "repeat 'runnel state import")
	return r.importAndRead(r.name, file, state.ImportOptions{Replace: true})
}
