package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

var (
	// ScanState sends entries of one committed instant: tables, then windows, then timers, each by name and by key. With a Key it is
	// the lookup of that key, which costs two seeks for each collection. Errors: stream.ErrUnknownTopic for an unknown processor;
	// stream.ErrInvalidConfig if the Table has no entries.
	ScanState = defineOnBackend("state.scan", ReadLogs, scanState)
	// StateHistory sends the changes that compaction has left, shard by shard, from the oldest on. It reads the whole state topic.
	StateHistory = defineOnBackend("state.history", ReadLogs, stateHistory)
)

// StateSelection selects entries of a processor.
type StateSelection struct {
	Processor string `json:"processor"`
	// Table is the name of a table, of windows, of timers or of a join, or the name or the label of a part of a join. "" means all.
	Table Text   `json:"table,omitzero"`
	Kind  string `json:"kind,omitzero"` // as in StateCollection; "": all
	// Key selects that key, and those that have further parts. nil means all keys.
	Key *Text `json:"key,omitzero"`
	// From and To narrow the keys down, as in state.Range.
	From Text `json:"from,omitzero"`
	To   Text `json:"to,omitzero"`
}

func (s StateSelection) keys() look.Range {
	keys := look.Range{From: string(s.From), To: string(s.To)}
	if s.Key != nil {
		under := look.Under(string(*s.Key))
		keys.From = max(keys.From, under.From)
		keys.To = min(cmp.Or(keys.To, under.To), under.To)
	}
	return keys
}

func (s StateSelection) selects(c look.Collection) bool {
	isNamed := slices.Contains([]string{"", c.Name, c.Label(), c.Declared()}, string(s.Table))
	return isNamed && (s.Kind == "" || s.Kind == kindNames[c.Kind])
}

// checkTable fails if a Table is given that is not among all. The state cannot tell an empty table from a misspelled one.
func (s StateSelection) checkTable(all []look.Collection) error {
	if s.Table == "" || slices.ContainsFunc(all, s.selects) {
		return nil
	}
	others := "nor in any other table, window or timer"
	if len(all) > 0 {
		others = "only in " + nameCollections(all)
	}
	return unknownTableError(fmt.Sprintf("processor %s has no entries in %q, %s", s.Processor, s.Table, others))
}

func nameCollections(all []look.Collection) string {
	var names []string
	for _, c := range all {
		names = append(names, kafka.Printable(c.Declared()))
	}
	slices.Sort(names)
	return nameSome(slices.Compact(names))
}

type unknownTableError string

func (e unknownTableError) Error() string { return string(e) }
func (e unknownTableError) Unwrap() error { return stream.ErrInvalidConfig }

// StateScanRequest is the request of ScanState.
type StateScanRequest struct {
	StateSelection
	Reverse bool `json:"reverse,omitzero"` // the last key of each collection comes first
	// Limit is the most entries to send of each collection, so that a large one does not hide the others. 0 is no limit.
	Limit int64 `json:"limit,omitzero"`
}

// StateEntry is a look.Entry.
type StateEntry struct {
	StateCollection
	Key      Text   `json:"key"`
	Shard    *int   `json:"shard,omitzero"`
	Start    int64  `json:"start,omitzero"`
	Due      int64  `json:"due"` // form.Never: none
	IsByWall bool   `json:"by_wall,omitzero"`
	IsOff    bool   `json:"off,omitzero"`
	Value    []byte `json:"value"`
	// HasMore says that the request's Limit has left out the entries of the collection that follow this one.
	HasMore bool `json:"more,omitzero"`
}

func stateEntryOf(e look.Entry) StateEntry {
	return StateEntry{
		StateCollection: stateCollectionOf(e.Collection), Key: Text(e.Key), Shard: e.Shard, Start: e.Start, Due: e.Due,
		IsByWall: e.IsByWall, IsOff: e.IsOff, Value: e.Value,
	}
}

// Entry converts it back.
func (e StateEntry) Entry() look.Entry {
	return look.Entry{
		Collection: e.Collection(), Key: string(e.Key), Shard: e.Shard, Start: e.Start, Due: e.Due,
		IsByWall: e.IsByWall, IsOff: e.IsOff, Value: e.Value,
	}
}

// Times returns the start of a window and the due time, or nil for one that the entry does not have.
func (e StateEntry) Times() (start, due *int64) {
	if e.Collection().Kind == form.KindWindow {
		start = &e.Start
	}
	if e.Due != form.Never {
		due = &e.Due
	}
	return start, due
}

func scanState(ctx context.Context, b backendClient, req StateScanRequest, out Out[StateEntry]) error {
	return b.withState(ctx, req.Processor, out, func(s *look.Snapshot) error {
		all, err := s.Collections()
		if err != nil {
			return err
		}
		for _, c := range all {
			if !req.selects(c) {
				continue
			}
			if err := req.scan(ctx, s, c, out.Send); err != nil {
				return err
			}
		}
		return req.checkTable(all)
	})
}

// scan sends the selected entries of one collection.
func (req StateScanRequest) scan(ctx context.Context, s *look.Snapshot, c look.Collection, send func(StateEntry) error) error {
	keys := req.keys()
	keys.IsBackward = req.Reverse
	if keys.To != "" && keys.From >= keys.To {
		return nil
	}
	var found int64
	var atLimit *StateEntry // waits until it is known whether another follows
	var sendErr error
	err := s.Scan(ctx, c, keys, func(e look.Entry) bool {
		found++
		switch {
		case atLimit != nil:
			atLimit.HasMore = true
			return false
		case found == req.Limit:
			atLimit = new(stateEntryOf(e))
		default:
			sendErr = send(stateEntryOf(e))
		}
		return sendErr == nil
	})
	if err == nil && atLimit != nil {
		sendErr = send(*atLimit)
	}
	return errors.Join(err, sendErr)
}

// StateChange is a look.Change.
type StateChange struct {
	StateEntry
	IsDeleted bool  `json:"deleted,omitzero"`
	Offset    int64 `json:"offset"`
	At        int64 `json:"at"` // in ms since 1970
}

func stateHistory(ctx context.Context, b backendClient, req StateSelection, out Out[StateChange]) error {
	if _, err := b.stateTopic(ctx, req.Processor); err != nil {
		return err
	}
	var seen []look.Collection
	err := look.History(ctx, b.client, req.Processor, req.keys(), progressTo(out), func(c look.Change) error {
		if !slices.Contains(seen, c.Collection) {
			seen = append(seen, c.Collection)
		}
		if !req.selects(c.Collection) {
			return nil
		}
		return out.Send(StateChange{stateEntryOf(c.Entry), c.IsDeleted, c.Offset, c.At.UnixMilli()})
	})
	if err == nil && len(seen) > 0 && !slices.ContainsFunc(seen, req.selects) {
		out.Notef("the key has changed only in %s", nameCollections(seen))
	}
	return err
}
