package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Finding is damage, or a note on something that a crash can leave.
type Finding struct {
	Damage    bool   `json:"damage"`
	Topic     string `json:"topic,omitzero"`
	Partition *int32 `json:"partition,omitzero"`
	File      Text   `json:"file"` // relative to the data directory
	Pos       int64  `json:"position"`
	From      int64  `json:"from_offset"`
	To        int64  `json:"to_offset"` // exclusive; equal to From if no records are affected, -1 if unknown
	Problem   string `json:"problem"`
	Action    string `json:"action,omitzero"`    // of runnel repair
	Processor string `json:"processor,omitzero"` // whose state is lost, which runnel repair cannot bring back
}

// Verify is Engine.Verify. It also notes the indexes that a crash has left incomplete, and runs a StateCheck.
var Verify = define("verify", ReadLogs, verify)

func verify(ctx context.Context, e *stream.Engine, _ struct{}, out Out[Finding]) error {
	var states StateCheck
	err := internals.Broker(e).Verifier.Verify(ctx, func(d *stream.CorruptError) {
		f := Finding{
			Damage: !errors.Is(d, stream.ErrQuarantined), Topic: d.Topic,
			File: Text(internals.Broker(e).Verifier.RelativePath(d.File)), Pos: d.Pos,
			Problem: fmt.Sprint(d.Reason),
		}
		if internals.Broker(e).Verifier.IsTornHint(d) {
			f.Damage, f.Problem = false, "incomplete, as a crash can leave it; the engine does without it"
		}
		if d.Topic != "" {
			f.Partition = &d.Partition
			f.From = d.From
			f.To = d.To
		}
		states.Note(f)
		_ = out.Send(f) // an error ends ctx
	})
	if err != nil && !errors.Is(err, stream.ErrLocked) {
		return kafka.Storage(err)
	}
	return cmp.Or(states.ReportDamaged(out), states.ReportLost(ctx, e, out), kafka.Storage(err))
}
