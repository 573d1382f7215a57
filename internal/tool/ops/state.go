package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// This file lists the processors of package state, and has what all operations on their state share.

// ListState sends each processor, by name. One that cannot be read is sent with its Error, and the operation fails at the end.
var ListState = defineOnBackend("state.list", ReadLogs, listState)

// StateListRequest selects processors.
type StateListRequest struct {
	Processor string `json:"processor,omitzero"` // "": all
	// Brief leaves out the collections and the positions, so that no state is loaded.
	Brief bool `json:"brief,omitzero"`
	// CountLimit is the number of entries at which the count of a collection stops. 0 is no limit.
	CountLimit int64 `json:"count_limit,omitzero"`
}

// ProcessorState describes the last commit of a processor. With shards, it has their sums and their earliest clock.
type ProcessorState struct {
	Processor   string            `json:"processor"`
	Shards      int               `json:"shards,omitzero"`
	Commits     int64             `json:"commits"`
	Clock       *int64            `json:"clock"` // in ms since 1970; nil: it has not started
	Late        int64             `json:"late_records"`
	Dead        int64             `json:"dead_letters"`
	IsDrained   bool              `json:"drained,omitzero"`
	Collections []CollectionCount `json:"collections,omitzero"` // those that have entries
	Positions   []StatePosition   `json:"positions,omitzero"`
	Error       Text              `json:"error,omitzero"`
}

// StateCollection is a look.Collection.
type StateCollection struct {
	Kind string `json:"kind"` // table, window or timer
	Name Text   `json:"name"` // as it is stored; see Label
}

var kindNames = [form.Kinds]string{form.KindTable: "table", form.KindWindow: "window", form.KindTimer: "timer"}

func stateCollectionOf(c look.Collection) StateCollection {
	return StateCollection{kindNames[c.Kind], Text(c.Name)}
}

// Collection converts it back. An unknown kind becomes 0.
func (c StateCollection) Collection() look.Collection {
	return look.Collection{Kind: form.Kind(max(0, slices.Index(kindNames[:], c.Kind))), Name: string(c.Name)}
}

// Label returns the name for people.
func (c StateCollection) Label() string { return c.Collection().Label() }

// CollectionCount is a collection with its size.
type CollectionCount struct {
	StateCollection
	Entries int64  `json:"entries"`        // at most StateListRequest.CountLimit
	Shape   string `json:"shape,omitzero"` // of windows
}

// StatePosition is the offset of the next record that a processor reads from a partition.
type StatePosition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
}

func listState(ctx context.Context, b backendClient, req StateListRequest, out Out[ProcessorState]) (err error) {
	names := []string{req.Processor}
	if req.Processor == "" {
		names, err = look.Names(ctx, b.client)
	} else {
		_, err = b.stateTopic(ctx, req.Processor)
	}
	if err != nil {
		return err
	}
	var failed failures
	for _, name := range names {
		p := ProcessorState{Processor: name}
		err := p.read(ctx, b, req, out)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			p.Error = Text(err.Error())
			failed.add(fmt.Errorf("processor %s: %w", name, err))
		}
		if err := out.Send(p); err != nil {
			return err
		}
	}
	return failed.err()
}

func (p *ProcessorState) read(ctx context.Context, b backendClient, req StateListRequest, o Observer) error {
	switch {
	case req.Brief:
		return p.readCheckpoints(ctx, b)
	case req.Processor != "":
		return b.withState(ctx, p.Processor, o, func(s *look.Snapshot) error { return p.count(ctx, s, req.CountLimit, o) })
	}
	// A list of all processors keeps no copies, since they would all take space at the same time.
	s, err := look.Open(ctx, b.client, p.Processor, look.Options{Progress: progressTo(o)})
	if err != nil {
		return err
	}
	defer s.Close()
	return p.count(ctx, s, req.CountLimit, o)
}

func (p *ProcessorState) readCheckpoints(ctx context.Context, b backendClient) error {
	shards, err := look.Shards(ctx, b.client, p.Processor)
	if err != nil {
		return err
	}
	checkpoints := make([]form.Checkpoint, len(shards))
	errs := make([]error, len(shards))
	eachShard(shards, func(shard form.Shard) {
		last, err := b.lastCheckpoint(ctx, p.Processor, shard)
		checkpoints[shard.Index] = last
		errs[shard.Index] = shard.About(err)
	})
	if err := cmp.Or(errs...); err != nil {
		return err
	}
	p.setCheckpoints(checkpoints)
	return nil
}

// setCheckpoints takes one checkpoint of each shard.
func (p *ProcessorState) setCheckpoints(all []form.Checkpoint) {
	if len(all) > 1 {
		p.Shards = len(all)
	}
	p.IsDrained = true
	for _, c := range all {
		p.Commits += c.Number
		p.Late += c.Late
		p.Dead += c.Dead
		p.IsDrained = p.IsDrained && c.Clock.Drain.IsOver()
		if c.Clock.Now != form.None {
			p.Clock = earlierClock(p.Clock, &c.Clock.Now)
		}
	}
}

// count fills in all fields from a snapshot.
func (p *ProcessorState) count(ctx context.Context, s *look.Snapshot, limit int64, o Observer) error {
	var checkpoints []form.Checkpoint
	for _, part := range s.Parts {
		checkpoints = append(checkpoints, part.Checkpoint)
	}
	p.setCheckpoints(checkpoints)

	collections, err := s.Collections()
	if err != nil {
		return err
	}
	for i, c := range collections {
		o.Progress(Progress{What: "counting tables, windows and timers", Done: int64(i), Total: int64(len(collections))})
		counted := CollectionCount{StateCollection: stateCollectionOf(c)}
		counted.Entries, err = s.Count(ctx, c, limit)
		if err == nil && c.Kind == form.KindWindow {
			counted.Shape, err = s.Shape(c.Name)
		}
		if err != nil {
			return err
		}
		p.Collections = append(p.Collections, counted)
	}
	positions, err := s.Positions(ctx)
	for _, at := range positions {
		p.Positions = append(p.Positions, StatePosition{at.Topic, at.Partition, at.Offset})
	}
	return err
}

func progressTo(o Observer) look.Progress {
	return func(stage string, done, total int64) { o.Progress(Progress{What: stage, Done: done, Total: total}) }
}

// stateTopic describes the state topic of a processor. If there is none, the error names the processors that exist.
func (b backendClient) stateTopic(ctx context.Context, name string) (stream.TopicInfo, error) {
	if err := kafka.CheckTopicName(name); err != nil {
		return stream.TopicInfo{}, err
	}
	topics, err := b.client.Admin().Topics(client.WithOptionalSettings(ctx), kafka.StateTopicPrefix+name)
	if err != nil {
		return stream.TopicInfo{}, b.explainUnknown(ctx, name, err)
	}
	return topics[0], nil
}

// explainUnknown replaces stream.ErrUnknownTopic with an error that still matches it, and names the processors that exist.
func (b backendClient) explainUnknown(ctx context.Context, name string, err error) error {
	if !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	names, listErr := look.Names(ctx, b.client)
	switch {
	case listErr != nil, slices.Contains(names, name):
		return err
	case len(names) == 0:
		return unknownProcessorError(fmt.Sprintf("there is no state of processor %q, nor of any other", name))
	}
	return unknownProcessorError(fmt.Sprintf("there is no state of processor %q, only of %s", name, nameSome(names)))
}

type unknownProcessorError string

func (e unknownProcessorError) Error() string { return string(e) }
func (e unknownProcessorError) Unwrap() error { return stream.ErrUnknownTopic }

// nameSome lists the first names for a message.
func nameSome(names []string) string {
	const most = 20
	text := strings.Join(names[:min(most, len(names))], ", ")
	if len(names) > most {
		text += fmt.Sprintf(" and %d more", len(names)-most)
	}
	return text
}
