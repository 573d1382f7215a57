package crash

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// procNotes is what the callers and the producers have been told. A key is an event's id, unless a comment says otherwise.
type procNotes struct {
	storedBy map[string]int64 // when the record was in its partition
	erasures map[int]int      // by key, the calls of Erase
	updates  map[string]procOutcome
	views    []procSight
}

type procOutcome struct {
	token uint64 // of the last run of the Update's function
	err   error  // it does not match ErrOutcomeUnknown
}

// A procSight is what a View has read, or an Update that has returned an error of its own.
type procSight struct {
	procCall
	follows string // the event whose Update or Wait had returned before
}

// procContents is the state, with each collection sorted by key and start.
type procContents struct{ tables, windows, timers [4][]procItem }

// A procOracle replays the committed calls with a plain interpreter. Lateness and expiry depend on timing, so it allows either outcome
// where the manual does, and goes on with the one that was reported.
type procOracle struct {
	t       *testing.T
	program *procProgram
	notes   procNotes
	procContents

	calls   []procCall
	done    int // of calls
	events  map[string]procStored
	handled map[string]int // by event, the number of calls up to its own
	late    []string       // ids
	made    []string       // the ids of echoes and of doomed timers
	isDead  map[string]bool
	erased  map[int]int // by key, how often it was found gone

	hasRecord bool     // until then, the wall clock stands in for the clock
	clock     int64    // the latest that a handler has seen
	fired     int64    // the latest time of a window or a timer that has fired
	expired   int64    // the latest time of an Update's key that a call has found gone
	mayExpire int64    // keys up to this time may have expired
	closedEnd [4]int64 // by window, the latest end of one that has closed
}

// procStored is a committed record of an input.
type procStored struct {
	procEvent
	countsAt int64
	previous string // in its partition, apart from doomed ones
}

func (o *procOracle) require(holds bool, format string, args ...any) {
	if holds {
		return
	}
	o.t.Helper()
	for _, c := range o.calls[max(o.done-12, 0):min(o.done+1, len(o.calls))] {
		o.t.Logf("%+v", c)
	}
	o.t.Fatalf(format, args...)
}

// judgeProcessor reads the topics of an engine without writers. With isFinal, all input must be handled, and nothing be open.
func judgeProcessor(t *testing.T, eng *stream.Engine, program *procProgram, notes procNotes, isFinal bool) *procOracle {
	o := &procOracle{
		t: t, program: program, notes: notes, events: map[string]procStored{}, handled: map[string]int{}, erased: map[int]int{},
	}
	o.readInputs(eng)
	o.readDeadLetters(eng)
	for _, r := range streamtest.ReadAll(t, eng, procReports.Topic) {
		o.calls = append(o.calls, procCall{})
		kit.Check(t, json.Unmarshal(r.Value, &o.calls[len(o.calls)-1]))
	}

	sights := map[uint64][]procSight{}
	for _, sight := range notes.views {
		sights[sight.After] = append(sights[sight.After], sight)
	}
	for token := uint64(0); ; o.done++ {
		for _, sight := range sights[token] {
			o.checkSight(sight)
		}
		delete(sights, token)
		if o.done == len(o.calls) {
			break
		}
		c := o.calls[o.done]
		o.require(c.After == token, "serial: the call has not seen the one before")
		o.replay(c)
		token = c.Token
	}
	o.require(len(sights) == 0, "uncommitted: callers have seen calls that are not committed: %+v", sights)

	for id, outcome := range notes.updates {
		n := o.handled[id]
		o.require(outcome.err == nil || n == 0, "update: %s has had an effect, and returned %v", id, outcome.err)
		o.require(outcome.err != nil || n > 0 && o.calls[n-1].Token == outcome.token, "uncommitted: the Update %s has returned nil", id)
	}
	o.checkCopies(eng, isFinal)
	return o
}

func (o *procOracle) readInputs(eng *stream.Engine) {
	last := map[stream.TopicPartition]string{}
	for _, topic := range procInputs {
		for _, r := range streamtest.ReadAll(o.t, eng, topic) {
			id, tp := string(r.Key), part(topic, r.Partition)
			e := procStored{previous: last[tp]}
			if json.Unmarshal(r.Value, &e.procEvent) != nil {
				e.Flaw = procIsBad
			}
			e.countsAt = min(e.At, r.Timestamp.UnixMilli())
			_, isRepeated := o.events[id]
			o.require(!isRepeated, "output: %s is twice in the inputs", id)
			o.events[id] = e
			if !e.isDoomed() {
				last[tp] = id
			}
		}
	}
}

func (o *procOracle) readDeadLetters(eng *stream.Engine) {
	o.isDead = map[string]bool{}
	for _, r := range streamtest.ReadAll(o.t, eng, procDead) {
		id := string(r.Key)
		o.require(o.events[id].isDoomed() || strings.HasPrefix(id, string(procDoom)), "dead: %q has no lasting flaw: %q", id, r.Headers)
		o.require(!o.isDead[id], "once: %s is set aside twice", id)
		o.isDead[id] = true
	}
}

// checkCopies demands that each record is handled or dead, and that dead letters, late records and echoes are there once.
func (o *procOracle) checkCopies(eng *stream.Engine, isFinal bool) {
	var late []string
	for _, r := range streamtest.ReadAll(o.t, eng, procLate) {
		late = append(late, string(r.Key))
	}
	o.require(slices.Equal(slices.Sorted(slices.Values(late)), slices.Sorted(slices.Values(o.late))), "late: %q, want %q", late, o.late)

	for id := range o.isDead {
		o.require(o.events[id].isDoomed() || slices.Contains(o.made, id), "dead: no call has set the timer %s", id)
	}
	for id := range o.events {
		o.require(!isFinal || o.handled[id] > 0 || o.isDead[id], "once: %s is neither handled nor dead", id)
		o.require(!strings.HasPrefix(id, string(procEcho)) || slices.Contains(o.made, id), "output: no call has produced %s", id)
	}
	for _, id := range o.made {
		_, isEchoed := o.events[id]
		o.require(isEchoed || o.isDead[id] || !isFinal && strings.HasPrefix(id, string(procDoom)), "output: %s is missing", id)
	}
}

// checkSight judges a reader on a copy of the state.
func (o *procOracle) checkSight(sight procSight) {
	isSeen := sight.follows == "" || o.handled[sight.follows] > 0 || o.events[sight.follows].isDoomed()
	o.require(isSeen, "stale: a View does not see %s", sight.follows)

	copied := *o
	for in := range o.tables {
		copied.tables[in] = slices.Clone(o.tables[in])
		copied.windows[in] = slices.Clone(o.windows[in])
		copied.timers[in] = slices.Clone(o.timers[in])
	}
	copied.erased = maps.Clone(o.erased)
	copied.erase(sight.procCall)
	for _, s := range sight.Steps {
		copied.replayStep(sight.procCall, s)
	}
}

func (o *procOracle) erase(c procCall) {
	for _, key := range c.Erased {
		o.erased[key]++
		o.require(o.erased[key] <= 1+2*o.notes.erasures[key], "state: key %d is gone, without a call of Erase", key) // each deletes twice
		for in := range o.tables {
			procRemove(&o.tables[in], key)
			procRemove(&o.windows[in], key)
			procRemove(&o.timers[in], key)
		}
	}
}

func procRemove(items *[]procItem, key int) {
	*items = slices.DeleteFunc(*items, func(item procItem) bool { return item.Key == key })
}

func procInsert(items *[]procItem, item procItem) {
	*items = append(*items, item)
	slices.SortFunc(*items, func(a, b procItem) int { return cmp.Or(a.Key-b.Key, cmp.Compare(a.Start, b.Start)) })
}

func (o *procOracle) replay(c procCall) {
	o.erase(c)
	o.require(c.Now <= c.Wall, "clock: it is ahead of the wall clock")
	if !o.hasRecord {
		o.mayExpire = c.Wall
	}
	if c.ID != "" {
		o.require(o.handled[c.ID] == 0, "once: %s counts twice", c.ID)
		o.handled[c.ID] = o.done + 1
	}
	switch c.Kind {
	case procRecord:
		o.checkRecord(c)
	case procWindow, procTimer:
		o.checkDue(c)
	}
	if c.Kind != procUpdate && o.hasRecord {
		o.require(c.Now >= o.clock, "clock: it has gone back from %d", o.clock)
		o.clock = c.Now
	}

	for _, s := range c.Steps {
		o.replayStep(c, s)
	}
	if slices.ContainsFunc(c.Steps, func(s procStep) bool { return s.IsLate }) {
		o.require(c.Kind == procRecord, "late: only a record can be")
		o.late = append(o.late, c.ID)
	}
}

func (o *procOracle) checkRecord(c procCall) {
	e, isCommitted := o.events[c.ID]
	o.hasRecord = true
	o.require(isCommitted && !e.isDoomed(), "once: %s is aborted, or should be dead", c.ID)
	o.require(e.previous == "" || o.handled[e.previous] > 0, "once: %s is passed over", e.previous)
	o.require(c.Plan >= e.Plan, "lookup: the handler does not see version %d", e.Plan)
	o.require(c.Now >= e.countsAt, "clock: it is behind the record, which counts at %d", e.countsAt)
	o.require(o.nextDue().at > e.countsAt, "order: %+v is due before the record", o.nextDue())
	o.require(o.fired <= o.storedBy(c.ID), "early: the clock has reached %d while the record was waiting", o.fired)
	o.require(o.expired <= o.storedBy(c.ID), "early: the key of an Update has expired at %d while the record was waiting", o.expired)
}

func (o *procOracle) storedBy(id string) int64 { return cmp.Or(o.notes.storedBy[id], math.MaxInt64) }

// procTurn is when a window or a timer fires. At one time, the shorter one does first.
type procTurn struct {
	at     int64
	length time.Duration
}

func (o *procOracle) turnOf(kind procKind, in int, item procItem) procTurn {
	if kind == procTimer {
		return procTurn{item.End, math.MaxInt64}
	}
	w := o.program.windows[in]
	return procTurn{item.End + w.Grace.Milliseconds(), cmp.Or(w.Size, w.Gap)}
}

func (o *procOracle) nextDue() procTurn {
	turns := []procTurn{{at: math.MaxInt64}}
	for in := range o.windows {
		for _, item := range o.timers[in] {
			turns = append(turns, o.turnOf(procTimer, in, item))
		}
		for _, item := range o.windows[in] {
			if o.hasRecord { // windows wait for the first
				turns = append(turns, o.turnOf(procWindow, in, item))
			}
		}
	}
	return slices.MinFunc(turns, procTurn.compare)
}

func (a procTurn) compare(b procTurn) int {
	return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.length, b.length))
}

func (o *procOracle) checkDue(c procCall) {
	open := &o.timers[c.In]
	if c.Kind == procWindow {
		open = &o.windows[c.In]
		o.closedEnd[c.In] = max(o.closedEnd[c.In], c.Due.End)
	}
	i, turn := slices.Index(*open, c.Due), o.turnOf(c.Kind, c.In, c.Due)
	o.require(i >= 0, "state: the %s is not among %+v", c.Kind, *open)
	o.require(turn.compare(o.nextDue()) <= 0, "order: %+v is due before", o.nextDue())
	o.require(turn.at <= c.Now, "clock: it has not reached the %s", c.Kind)
	*open = slices.Delete(*open, i, i+1)

	o.fired = max(o.fired, turn.at)
	for in := range o.tables {
		o.tables[in] = slices.DeleteFunc(o.tables[in], func(item procItem) bool { return !item.isByWall && item.End < turn.at })
	}
}

func (o *procOracle) replayStep(c procCall, s procStep) {
	var want []procItem
	switch s.Verb {
	case procPut:
		item := procItem{Key: s.Key, End: math.MaxInt64, Value: s.Value}
		if keep := o.program.tables[s.In].Keep; keep > 0 && c.Kind == procUpdate {
			item.End, item.isByWall = c.Now+keep.Milliseconds(), true
		} else if keep > 0 {
			item.End = time.UnixMilli(c.Now - 1).Add(keep + time.Second).Truncate(time.Second).UnixMilli()
		}
		procRemove(&o.tables[s.In], s.Key)
		procInsert(&o.tables[s.In], item)
	case procDelete:
		procRemove(&o.tables[s.In], s.Key)
	case procGet, procScan:
		want = o.scan(c, s)
	case procAdd:
		want = o.add(c, s)
	case procList:
		want = o.windows[s.In]
	case procSet:
		procRemove(&o.timers[s.In], s.Key)
		procInsert(&o.timers[s.In], procItem{Key: s.Key, End: s.At, Value: s.Value})
	case procStop:
		procRemove(&o.timers[s.In], s.Key)
	case procPeek:
		want = slices.DeleteFunc(slices.Clone(o.timers[s.In]), func(item procItem) bool { return item.Key != s.Key })
	case procDoom, procEcho:
		o.made = append(o.made, s.id())
	}
	o.require(slices.Equal(s.Got, want), "state: a %s has got %+v, want %+v", c.Kind, s, want)
}

// scan forgets the keys that may have expired, and that the step has not found.
func (o *procOracle) scan(c procCall, s procStep) (want []procItem) {
	for _, item := range slices.Clone(o.tables[s.In]) {
		seen := procItem{Key: item.Key, Value: item.Value}
		switch {
		case item.Key < s.Key, s.Verb == procGet && item.Key > s.Key:
		case item.isByWall && item.End <= c.Wall && c.Kind == procView:
		case item.isByWall && item.End <= c.Wall && !slices.Contains(s.Got, seen):
			procRemove(&o.tables[s.In], item.Key)
			o.expired = max(o.expired, item.End)
			o.require(c.Kind != procRecord || item.End <= o.storedBy(c.ID), "early: the key of an Update has not waited for the record")
		case !item.isByWall && item.End <= max(c.Now, o.mayExpire) && !slices.Contains(s.Got, seen):
			procRemove(&o.tables[s.In], item.Key)
		default:
			want = append(want, seen)
		}
	}
	if s.IsReverse {
		slices.Reverse(want)
	}
	return want
}

// add returns the values that an Add should find. The step says how many of the windows were still open.
func (o *procOracle) add(c procCall, s procStep) (want []procItem) {
	w, open := o.program.windows[s.In], &o.windows[s.In]
	var spans []procItem
	if w.Gap > 0 {
		spans = []procItem{{Key: s.Key, Start: s.At, End: s.At + w.Gap.Milliseconds()}}
	} else {
		size, step := w.Size.Milliseconds(), cmp.Or(w.Step, w.Size).Milliseconds()
		for start := s.At - s.At%step; start+size > s.At; start -= step {
			spans = slices.Insert(spans, 0, procItem{Key: s.Key, Start: start, End: start + size})
		}
	}
	o.require(s.IsLate == (len(s.Got) < len(spans)), "late: %+v is in %d windows", s, len(spans))

	for i, span := range spans {
		joined := span
		others := slices.DeleteFunc(slices.Clone(*open), func(old procItem) bool {
			isJoined := old.Key == s.Key && (old.Start == span.Start || w.Gap > 0 && old.Start < span.End && old.End > span.Start)
			if isJoined {
				joined.Start, joined.End = min(joined.Start, old.Start), max(joined.End, old.End)
				joined.Value += old.Value
			}
			return isJoined
		})
		if i < len(spans)-len(s.Got) {
			o.require(joined.End+w.Grace.Milliseconds() <= min(c.Now, o.storedBy(c.ID)), "early: %+v is within Grace", s)
			continue
		}
		o.require(joined.End > o.closedEnd[s.In], "once: %+v opens a window that has closed", s)
		want = append(want, procItem{Value: joined.Value})
		joined.Value += s.Value
		*open = others
		procInsert(open, joined)
	}
	return want
}

func (o *procOracle) count(counts map[string]int) {
	for _, c := range o.calls {
		counts[fmt.Sprint(c.Kind, "s")]++
	}
	counts["dead letters"] += len(o.isDead)
	counts["late records"] += len(o.late)
}
