package ops

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/placement"
	staterepair "github.com/runnelmq/runnel/internal/processor/repair"
	"github.com/runnelmq/runnel/stream"
)

var (
	// ExportState sends the export of a processor in pieces. They make a whole export only if it returns nil.
	ExportState = defineOnBackend("state.export", ReadLogs, exportState)
	// ImportState makes an exported file the state of a processor, and replaces the offsets of its group.
	ImportState = defineOnBackend("state.import", Create, stateChanger{execute: true}.importFile)
	// PlanImportState makes the checks of ImportState, and changes nothing.
	PlanImportState = defineOnBackend("state.import.plan", ReadAll, stateChanger{}.importFile)
	// DeleteState deletes the state topic and the group of a processor.
	DeleteState = defineOnBackend("state.delete", Write, stateChanger{execute: true}.delete)
	// PlanDeleteState says what DeleteState would destroy.
	PlanDeleteState = defineOnBackend("state.delete.plan", ReadAll, stateChanger{}.delete)
)

// StateExportRequest has the arguments of state.Export.
type StateExportRequest struct {
	Processor  string `json:"processor"`
	Cache      Text   `json:"cache,omitzero"`
	AcceptLoss bool   `json:"accept_loss,omitzero"`
}

// ExportPiece is the next bytes of an export. They are valid until the function that gets them returns.
type ExportPiece struct{ bytes []byte }

// Attachment returns the bytes.
func (p *ExportPiece) Attachment() []byte { return p.bytes }

// Attach implements attached.
func (p *ExportPiece) Attach(n int) []byte {
	p.bytes = make([]byte, n)
	return p.bytes
}

// Free implements attached.
func (p *ExportPiece) Free() {}

// pieceWriter sends each write as a piece.
type pieceWriter func(*ExportPiece) error

func (send pieceWriter) Write(b []byte) (int, error) {
	if err := send(&ExportPiece{b}); err != nil {
		return 0, err
	}
	return len(b), nil
}

func exportState(ctx context.Context, b backendClient, req StateExportRequest, out Out[*ExportPiece]) error {
	if req.Cache != "" && !filepath.IsAbs(string(req.Cache)) {
		return fmt.Errorf("%w: the cache %q is not an absolute path", stream.ErrInvalidConfig, req.Cache)
	}
	options := look.Options{Cache: string(req.Cache), AcceptLoss: req.AcceptLoss, Logger: WarningsTo(out), Progress: progressTo(out)}
	s, err := look.Open(ctx, b.client, req.Processor, options)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return fmt.Errorf("%w; if its topic was deleted, --cache exports from the Config.Dir of an instance",
			b.explainUnknown(ctx, req.Processor, err))
	} else if err != nil {
		return err
	}
	defer s.Close()
	return export.Write(ctx, pieceWriter(out.Send), s, options.Progress)
}

// StateImportRequest has the arguments of state.Import.
type StateImportRequest struct {
	Upload
	Processor  string    `json:"processor"`
	Drop       []string  `json:"drop,omitzero"`
	Recompute  bool      `json:"recompute,omitzero"`
	Keep       []string  `json:"keep,omitzero"`
	Table      Text      `json:"table,omitzero"`
	ResetClock bool      `json:"reset_clock,omitzero"`
	Clock      time.Time `json:"clock,omitzero"`
	Replace    bool      `json:"replace,omitzero"`
	Force      bool      `json:"force,omitzero"`

	AllowReturned bool `json:"allow_returned,omitzero"`

	Shards         int      `json:"shards,omitzero"`
	ByKey          []string `json:"by_key,omitzero"`
	ByFirstPart    []string `json:"by_first_part,omitzero"`
	Copy           []string `json:"copy,omitzero"`
	Partitioner    string   `json:"partitioner,omitzero"` // see placement.Named
	AllowMisplaced bool     `json:"allow_misplaced,omitzero"`
}

// StateChanged is the result of DeleteState.
type StateChanged struct {
	Processor string `json:"processor"`
	Action    string `json:"action"` // imported, deleted or unchanged
}

// StateImported is the result of ImportState; see state.ImportReport.
type StateImported struct {
	StateChanged
	Entries   int64 `json:"entries"`
	Dropped   int64 `json:"dropped"`
	Positions int   `json:"positions"`
}

// stateChanger says what a change of a state does, and makes it if execute is set.
type stateChanger struct{ execute bool }

func (c stateChanger) result(name, action string) StateChanged {
	if !c.execute {
		action = "unchanged"
	}
	return StateChanged{name, action}
}

func (c stateChanger) importFile(ctx context.Context, b backendClient, req StateImportRequest, out Out[StateImported]) error {
	partitioner, err := placement.Named(req.Partitioner)
	if err != nil {
		return err
	}
	if c.execute && !out.inProgram() {
		if err := removeStoredInstances(ctx, b.engine, req.Processor); err != nil {
			return err
		}
	}
	report, err := staterepair.Import(ctx, b.client, req.Processor, req.Content, staterepair.Options{
		Drop: req.Drop, Recompute: req.Recompute, Keep: req.Keep, Table: string(req.Table), ResetClock: req.ResetClock, Clock: req.Clock,
		Shards: req.Shards, ByKey: req.ByKey, ByFirstPart: req.ByFirstPart, Copy: req.Copy,
		Partitioner: partitioner, AllowMisplaced: req.AllowMisplaced, AllowReturned: req.AllowReturned,
		Replace: req.Replace, Force: req.Force, DryRun: !c.execute, Logger: WarningsTo(out),
	}, progressTo(out))
	if errors.Is(err, stream.ErrGroupNotEmpty) && !out.inProgram() {
		out.Notef("no program has the directory open, so the instances are those of the last run; they block only a dry run")
	}
	if err != nil {
		return err
	}
	for _, note := range report.Notes {
		out.Notef("%s", note)
	}
	return out.Send(StateImported{c.result(req.Processor, "imported"), report.Entries, report.Dropped, report.Positions})
}

// removeStoredInstances is removeStoredMembers for the target of an import, and for each processor that may be its source.
func removeStoredInstances(ctx context.Context, e *stream.Engine, target string) error {
	names, err := look.Names(ctx, e)
	for _, name := range append(names, target) {
		err = errors.Join(err, removeStoredMembers(e, name))
	}
	return err
}

// StateDeleteRequest names a processor.
type StateDeleteRequest struct {
	Processor string `json:"processor"`
}

func (c stateChanger) delete(ctx context.Context, b backendClient, req StateDeleteRequest, out Out[StateChanged]) error {
	name := req.Processor
	var err error
	if c.execute {
		err = deleteState(ctx, b, name, out.inProgram())
	} else {
		_, err = b.stateTopic(ctx, name)
	}
	if err != nil {
		return err
	}
	out.Notef("processor %s loses all its tables, windows, timers and positions; if it runs again, it begins at the oldest records, and "+
		"repeats its output", name)
	out.Notef("its caches stay, and so do the topics %s and %s", name+kafka.DeadTopicSuffix, name+kafka.LateTopicSuffix)
	if !c.execute {
		out.Notef("to keep a copy, run %s", b.advice(name).Command("export", "--file", name+".jsonl"))
	}
	return out.Send(c.result(name, "deleted"))
}

func deleteState(ctx context.Context, b backendClient, name string, inProgram bool) error {
	if !inProgram {
		if err := removeStoredMembers(b.engine, name); err != nil {
			return err
		}
	}
	return b.explainUnknown(ctx, name, staterepair.Delete(ctx, b.client, name))
}
