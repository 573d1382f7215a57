package crash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// This file is the user's program. Each of its calls makes some steps, and produces a report of what those have read. The report commits
// with the call, so the topic of the reports is the history that counts.

const (
	procName    = "model"
	procState   = "_runnel_state." + procName
	procDead    = procName + ".dead"
	procLate    = procName + ".late"
	procSecret  = "secret-" // begins each value of a table
	procPeriod  = 3 * time.Second
	procAgain   = "+" // ends the value of a timer once for each further period
	procSummary = 0   // the index of the window that sums up the next one
)

var (
	procInputs  = []string{"left", "right"}
	procKeys    = []string{"\x00\xff", "a", state.Key("a", "\x01"), "ab", "b"} // sorted; a step has the index, since JSON has no such keys
	procReports = state.Output[procCall]{Topic: "reports"}
	procPlans   = state.Lookup[int]{Topic: "plans"}
	procHead    = state.Table[uint64]{Name: "head"} // the token of the last call
	procMarks   = state.Table[bool]{Name: "marks"}  // each call sets all keys here, so the next one can tell which were erased
	procDoomed  = state.Timer[bool]{Name: "doomed"} // its handler rejects each
)

type procVerb string

const (
	procPut    procVerb = "put"
	procDelete procVerb = "delete"
	procGet    procVerb = "get"
	procScan   procVerb = "scan" // from Key on
	procAdd    procVerb = "add"
	procList   procVerb = "list" // the open windows
	procSet    procVerb = "set"
	procStop   procVerb = "stop"
	procPeek   procVerb = "peek" // at a timer
	procDoom   procVerb = "doom"
	procEcho   procVerb = "echo" // to an input
)

// A procStep is one use of a table, a window or a timer. Times are in ms.
type procStep struct {
	Verb      procVerb
	In, Key   int        // the indexes of the collection and of the key
	At        int64      `json:",omitzero"`
	Value     string     `json:",omitzero"`
	IsReverse bool       `json:",omitzero"`
	IsLate    bool       `json:",omitzero"`
	Got       []procItem `json:",omitzero"` // of an Add, the values that it has found
}

// A procItem is a table's key, a window or a timer. End is when a key expires or a timer fires, if it does.
type procItem struct {
	Key        int
	Start, End int64 `json:",omitzero"`
	Value      string

	isByWall bool // only the oracle sets it, for the key of an Update
}

type procFlaw string

// Except for the first two, a flaw lasts for some attempts.
const (
	procRejects  procFlaw = "rejects"
	procIsBad    procFlaw = "is bad" // it does not decode, or is dated in the future
	procFails    procFlaw = "fails"
	procPanics   procFlaw = "panics"
	procRefused  procFlaw = "produces to no topic"
	procMisreads procFlaw = "misreads the state"
)

// procForEver is a number of attempts that only MaxAttempts ends.
const procForEver = 1 << 30

// A procEvent is the value of an input's record, or the command of an Update. The record's key is the ID.
type procEvent struct {
	ID       string
	At       int64
	Plan     int        `json:",omitzero"` // the lookup has had this version before the record was produced
	Flaw     procFlaw   `json:",omitzero"`
	Attempts int        `json:",omitzero"`
	Steps    []procStep `json:",omitzero"`
}

type procKind string

const (
	procRecord procKind = "record"
	procUpdate procKind = "update"
	procWindow procKind = "window"
	procTimer  procKind = "timer"
	procView   procKind = "view"
)

// A procCall is the report of a call or a view.
type procCall struct {
	Kind         procKind
	ID           string   `json:",omitzero"` // of the event
	In           int      `json:",omitzero"`
	Due          procItem `json:",omitzero"`
	Now, Wall    int64
	After, Token uint64     // the token of the call before, and that of this run of this one
	Plan         int        `json:",omitzero"`
	Erased       []int      `json:",omitzero"`
	Steps        []procStep `json:",omitzero"`
}

type procProgram struct {
	config   state.Config
	tables   []state.Table[string]
	windows  []state.Window[string] // a value lists what was added
	timers   []state.Timer[string]
	verbs    []procVerb
	flawRate float64
	echoes   bool // when a window closes or a timer fires

	mu       sync.Mutex
	attempts map[string]int
}

func procSeconds(r *rand.Rand, lo, hi int) time.Duration {
	return time.Duration(between(r, lo, hi)) * time.Second
}

// exactGrace returns the Grace with which a window stays open for just so long. It has as many whole milliseconds.
func exactGrace(d time.Duration) time.Duration { return cmp.Or(d, -time.Nanosecond) }

func drawProcProgram(r *rand.Rand) *procProgram {
	size, grace := procSeconds(r, 2, 6), procSeconds(r, 0, 4)
	p := &procProgram{
		config: state.Config{Name: procName, Idle: pickFrom(r, -1, time.Second, 5*time.Second, 0), MaxAttempts: pickFrom(r, 0, 4)},
		tables: []state.Table[string]{{Name: "t"}, {Name: "ta", Keep: procSeconds(r, 1, 20)}},
		windows: []state.Window[string]{
			procSummary: {Name: "summary", Size: size * time.Duration(between(r, 2, 3)), Grace: grace + pickFrom(r, 0, time.Second)},
			{Name: "tumbling", Size: size, Grace: grace},
			{Name: "hopping", Size: procSeconds(r, 3, 8), Step: procSeconds(r, 1, 3), Grace: procSeconds(r, 0, 4)},
			{Name: "sessions", Gap: procSeconds(r, 1, 6), Grace: procSeconds(r, 0, 8), Merge: func(a, b string) string { return a + b }},
		},
		timers:   []state.Timer[string]{{Name: "t"}, {Name: "ta"}},
		verbs:    []procVerb{procPut, procAdd},
		flawRate: pickFrom(r, 0.03, 0.2), echoes: chance(r, 0.3), attempts: map[string]int{},
	}
	for i := range p.windows {
		p.windows[i].Grace = exactGrace(p.windows[i].Grace)
	}
	for _, verb := range []procVerb{procDelete, procGet, procScan, procAdd, procList, procSet, procStop, procPeek, procDoom, procEcho} {
		p.verbs = append(p.verbs, slices.Repeat([]procVerb{verb}, pickFrom(r, 0, 1, 1, 3))...)
	}
	return p
}

// drawEvent returns an event that happens now, or has happened a while ago. Whole seconds meet the ends of windows.
func (p *procProgram) drawEvent(r *rand.Rand, id string) procEvent {
	at := time.Now().Add(-pickFrom(r, 0, 0, procSeconds(r, -1, 4), procSeconds(r, 0, 20))).Truncate(pickFrom(r, 0, time.Second))
	e := procEvent{ID: id, At: at.UnixMilli()}
	for i := range between(r, 1, 5) {
		s := procStep{Verb: pickFrom(r, p.verbs...), In: r.IntN(2), Key: r.IntN(len(procKeys)), At: e.At, Value: fmt.Sprint(id, ".", i, " ")}
		switch s.Verb {
		case procPut:
			s.Value = procSecret + s.Value
		case procScan:
			s.IsReverse = chance(r, 0.5)
		case procAdd, procList:
			s.In = between(r, procSummary+1, len(p.windows)-1)
		case procSet, procDoom:
			s.At += procSeconds(r, -1, 12).Milliseconds()
			s.Value += strings.Repeat(procAgain, pickFrom(r, 0, 0, 3))
		}
		e.Steps = append(e.Steps, s)
	}
	if chance(r, p.flawRate) {
		e.Flaw = pickFrom(r, procRejects, procIsBad, procFails, procPanics, procRefused, procMisreads)
		e.Attempts = between(r, 1, 3)
		if p.config.MaxAttempts > 0 && e.Flaw != procMisreads && chance(r, 0.3) {
			e.Attempts = procForEver
		}
	}
	return e
}

func (e procEvent) isDoomed() bool {
	return e.Flaw == procRejects || e.Flaw == procIsBad || e.Attempts == procForEver
}

// readAll returns steps that read the whole state.
func (p *procProgram) readAll() (steps []procStep) {
	for in := range p.tables {
		steps = append(steps, procStep{Verb: procScan, In: in})
	}
	for in := range p.windows {
		steps = append(steps, procStep{Verb: procList, In: in})
	}
	for i := range len(p.timers) * len(procKeys) {
		steps = append(steps, procStep{Verb: procPeek, In: i / len(procKeys), Key: i % len(procKeys)})
	}
	return steps
}

func (p *procProgram) register(proc *state.Processor) {
	procPlans.Follow(proc)
	for _, topic := range procInputs {
		input := state.Input[procEvent]{Topic: topic, Time: func(e procEvent) time.Time { return time.UnixMilli(e.At) }}
		input.Handle(proc, func(_ context.Context, tx *state.Tx, r state.Record[procEvent]) error {
			p.call(tx, procCall{Kind: procRecord, ID: r.Value.ID, Steps: r.Value.Steps})
			return p.fail(tx, r.Value)
		})
	}
	for in, window := range p.windows {
		window.Handle(proc, func(_ context.Context, tx *state.Tx, closed state.Windowed[string]) error {
			c := procCall{Kind: procWindow, In: in, Due: procItemOf(closed)}
			if in == procSummary+1 {
				c.Steps = []procStep{{Verb: procAdd, In: procSummary, Key: c.Due.Key, At: c.Due.Start, Value: closed.Value}}
			}
			return p.fire(tx, c)
		})
	}
	for in, timer := range p.timers {
		timer.Handle(proc, func(_ context.Context, tx *state.Tx, due state.Due[string]) error {
			item := procItem{Key: slices.Index(procKeys, due.Key), End: due.At.UnixMilli(), Value: due.Value}
			c := procCall{Kind: procTimer, In: in, Due: item}
			c.Steps = []procStep{{Verb: procScan, In: 1}}
			if rest, ok := strings.CutSuffix(due.Value, procAgain); ok {
				c.Steps = append(c.Steps, procStep{Verb: procSet, In: in, Key: c.Due.Key, At: due.At.Add(procPeriod).UnixMilli(), Value: rest})
			}
			return p.fire(tx, c)
		})
	}
	procDoomed.Handle(proc, func(context.Context, *state.Tx, state.Due[bool]) error { return stream.Reject(errProcFlaw) })
}

func procItemOf(w state.Windowed[string]) procItem {
	return procItem{Key: slices.Index(procKeys, w.Key), Start: w.Start.UnixMilli(), End: w.End.UnixMilli(), Value: w.Value}
}

// fire is the handler of a window or a timer. Some of them fail at first.
func (p *procProgram) fire(tx *state.Tx, c procCall) error {
	e := procEvent{ID: fmt.Sprint(c.Kind, c.In, c.Due), Attempts: 1}
	if len(e.ID)%8 == 0 {
		e.Flaw = []procFlaw{procFails, procPanics, procRefused}[c.Due.Key%3]
	}
	if p.echoes && !strings.Contains(c.Due.Value, "echo") {
		c.Steps = append(c.Steps, procStep{Verb: procEcho, Key: c.Due.Key, At: c.Due.End - 1, Value: e.ID})
	}
	p.call(tx, c)
	return p.fail(tx, e)
}

var errProcFlaw = errors.New("the call has a flaw")

// fail ends a call that has made all its steps.
func (p *procProgram) fail(tx *state.Tx, e procEvent) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.attempts[e.ID]++
	switch {
	case e.Flaw == procRejects:
		return stream.Reject(errProcFlaw)
	case p.attempts[e.ID] > e.Attempts:
	case e.Flaw == procFails:
		return errProcFlaw
	case e.Flaw == procPanics:
		panic(errProcFlaw)
	case e.Flaw == procRefused:
		tx.Produce(stream.Record{Topic: "missing"})
	case e.Flaw == procMisreads:
		state.Table[string]{Name: procHead.Name}.Get(tx, "head")
		return stream.Reject(tx.Err())
	}
	return nil
}

// look begins a call or a view.
func (c *procCall) look(r state.Reader) {
	c.After, _ = procHead.Get(r, "head")
	c.Plan, _ = procPlans.Get(r, "plan")
	c.Wall = time.Now().UnixMilli()
	for i, key := range procKeys {
		if _, ok := procMarks.Get(r, key); !ok {
			c.Erased = append(c.Erased, i)
		}
	}
}

func (p *procProgram) call(tx *state.Tx, c procCall) procCall {
	c.look(tx)
	c.Now = tx.Now().UnixMilli()
	c.Token = rand.Uint64()
	procHead.Put(tx, "head", c.Token)
	for _, i := range c.Erased {
		procMarks.Put(tx, procKeys[i], true)
	}
	c.Steps = slices.Clone(c.Steps)
	for i := range c.Steps {
		p.read(tx, &c.Steps[i])
		p.write(tx, &c.Steps[i])
	}
	procReports.Produce(tx, "", c)
	return c
}

func (p *procProgram) read(r state.Reader, s *procStep) {
	key := procKeys[s.Key]
	switch s.Verb {
	case procGet:
		if value, ok := p.tables[s.In].Get(r, key); ok {
			s.Got = []procItem{{Key: s.Key, Value: value}}
		}
	case procScan:
		for key, value := range p.tables[s.In].Scan(r, state.Range{From: key, Reverse: s.IsReverse}) {
			s.Got = append(s.Got, procItem{Key: slices.Index(procKeys, key), Value: value})
		}
	case procList:
		for w := range p.windows[s.In].Scan(r, state.Range{}) {
			s.Got = append(s.Got, procItemOf(w))
		}
	case procPeek:
		if due, ok := p.timers[s.In].Get(r, key); ok {
			s.Got = []procItem{{Key: s.Key, End: due.At.UnixMilli(), Value: due.Value}}
		}
	}
}

func (p *procProgram) write(tx *state.Tx, s *procStep) {
	key, at := procKeys[s.Key], time.UnixMilli(s.At)
	switch s.Verb {
	case procPut:
		p.tables[s.In].Put(tx, key, s.Value)
	case procDelete:
		p.tables[s.In].Delete(tx, key)
	case procAdd:
		_, s.IsLate = p.windows[s.In].Add(tx, key, at, func(value *string) {
			s.Got = append(s.Got, procItem{Value: *value})
			*value += s.Value
		})
	case procSet:
		p.timers[s.In].Set(tx, key, at, s.Value)
	case procStop:
		p.timers[s.In].Stop(tx, key)
	case procDoom:
		procDoomed.Set(tx, s.id(), at, true)
	case procEcho:
		add := procStep{Verb: procAdd, In: procSummary + 1, Key: s.Key, At: s.At, Value: "echo "}
		state.Output[procEvent]{Topic: procInputs[s.In]}.Produce(tx, s.id(), procEvent{ID: s.id(), At: s.At, Steps: []procStep{add}})
	}
}

// id is the key of a step's echo, or of its doomed timer.
func (s procStep) id() string { return fmt.Sprint(s.Verb, " ", s.Value) }
