// Package history records the calls that a program makes on a stream.Client, and compares them with what the log holds.
// It uses the public interfaces, and asks an engine only for what Engine.Jobs, Delivery.Finish and Delivery.Save have done,
// since those cannot be wrapped.
// Package streamtest is its public face.
//
// The files record_*.go wrap the interfaces. snapshot.go reads the log. check_*.go hold the checks, which report only
// what no correct client can do. diagnose.go guesses why a program has failed; it never fails one.
//
// Events are ordered by a counter. A call is noted before it is passed on, and its outcome before the caller sees it.
// So if one call ends before another begins in the history, it did so in fact. History.mu guards all events, and is
// never held during a call of the client or of the program.
package history

import (
	"fmt"
	"math"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/stream"
)

// tick is a moment in a history. The first is 1.
type tick int64

// never is the tick of what has not happened yet.
const never tick = math.MaxInt64

// History holds the events of any number of clients of the same data. The zero value is empty.
type History struct {
	// KeepsOffsets says that committed offsets do not expire, so that a missing one is lost.
	KeepsOffsets bool

	mu       sync.Mutex
	now      tick // the last tick that was handed out
	sessions int  // calls of Wrap
	lastLoss tick // unsynced records from before it may be lost

	engines    []*broker.Broker // under the sessions
	observed   []*broker.Broker // those that report to a jobObserver
	sends      []*send
	txns       []*transaction
	readers    []*reader
	deliveries []*delivery
	commits    []commitCall
	effects    []call // see Session.Effect
	topics     map[string]*topic
	groups     map[string]*group
	found      findings // those that need no snapshot
}

// topic is what admin calls have done to a topic.
type topic struct {
	deleting        int  // running calls of DeleteTopic
	deleted         tick // end of the last one
	policyChanged   bool // it may have been compacted, whatever its settings are now
	deletionChanged bool // the same for DeleteFinished
}

// group is a consumer group or a queue.
type group struct {
	acked   map[stream.TopicPartition]ackedOffset // the last acknowledged commit
	highest map[stream.TopicPartition]int64       // of all offsets that it has tried to commit
	rewound bool                                  // the program may have moved its offsets back
	deleted bool
	// inTxns and direct say how it commits. Nothing orders the two kinds.
	inTxns, direct bool
	queueState
}

type ackedOffset struct {
	offset int64
	at     tick
	reader *reader
}

// entry returns m[key], and creates both if necessary.
func entry[K comparable, V any](m *map[K]*V, key K) *V {
	if (*m)[key] == nil {
		put(m, key, new(V))
	}
	return (*m)[key]
}

// put sets m[key], and creates the map if necessary.
func put[K comparable, V any](m *map[K]V, key K, v V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = v
}

// note runs fn under the lock, at a new tick.
func (h *History) note(fn func(now tick)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.now++
	fn(h.now)
}

// AllowUnsyncedLoss notes a power cut or a failed sync.
func (h *History) AllowUnsyncedLoss() { h.note(func(now tick) { h.lastLoss = now }) }

// deletedSince reports whether the topic may have been deleted after t.
func (h *History) deletedSince(name string, t tick) bool {
	topic := h.topics[name]
	return topic != nil && (topic.deleting > 0 || topic.deleted > t)
}

// position is the place of a record.
type position struct {
	stream.TopicPartition
	offset int64
}

func (p position) String() string { return fmt.Sprintf("%s offset %d", p.TopicPartition, p.offset) }

func positionOf(r *stream.Record) position {
	return position{stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset}
}

// content is a comparable copy of a record's bytes.
type content struct {
	key, value, headers string
	noKey, tombstone    bool
	id                  string
	replaces            bool
	isRound             bool  // the job has continued, so its value and headers are not those in the log
	notBefore           int64 // ms; 0: none
}

func contentOf(r *stream.Record) content {
	c := content{key: string(r.Key), value: string(r.Value), noKey: r.Key == nil, tombstone: r.Value == nil}
	var headers []byte
	for _, h := range identity.HideDerivedToken(r.Headers) { // a delivery lacks it
		switch h.Key {
		case broker.SequenceHeader:
			continue
		case "traceparent", "tracestate", "baggage": // stream/otel writes them, perhaps between History and the log
			continue
		case stream.HeaderJobID:
			c.id = string(h.Value)
		case records.HeaderRound:
			c.isRound = true
		case stream.HeaderReplace:
			c.replaces = true
		case stream.HeaderDue:
			c.notBefore, _ = strconv.ParseInt(string(h.Value), 10, 64) // a job with an invalid one never starts
		}
		headers = fmt.Appendf(headers, " %q=%q", h.Key, h.Value)
	}
	c.headers = string(headers)
	return c
}

// comesFrom reports whether a reader may get c for a record of the log.
func (c content) comesFrom(record content) bool {
	return c == record || (c.isRound && c.key == record.key && c.id == record.id)
}

func (c content) String() string {
	s := fmt.Sprintf("%.60q", c.value)
	if c.tombstone {
		s = "tombstone"
	}
	if !c.noKey {
		s = fmt.Sprintf("%.60q=%s", c.key, s)
	}
	if c.headers != "" {
		s += fmt.Sprintf(" with headers%.80s", c.headers)
	}
	return s
}

// call is a call that the program has made.
type call struct {
	name  string
	stack [12]uintptr
	began tick
}

// newCall records the stack of a call, for its line in a finding. The caller sets began.
func newCall(name string) call {
	c := call{name: name}
	runtime.Callers(3, c.stack[:])
	return c
}

// String names the call and the program's line.
func (c call) String() string {
	frames := runtime.CallersFrames(c.stack[:])
	for more := true; more; {
		var f runtime.Frame
		if f, more = frames.Next(); f.File != "" && !inLibrary(f.Function) {
			return fmt.Sprintf("%s (%s:%d)", c.name, path.Base(f.File), f.Line)
		}
	}
	return c.name
}

// isInProcessor reports whether a handler or an Update of a processor has made the call, as far as its stack reaches.
func (c call) isInProcessor() bool {
	frames := runtime.CallersFrames(c.stack[:])
	for more := true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		name := strings.TrimPrefix(f.Function, "github.com/runnelmq/runnel/internal/processor/owner.")
		if name == "(*loop).callHandler" || name == "(*term).update" {
			return true
		}
	}
	return false
}

var libraryPackages = []string{
	"stream", "stream/job", "stream/state", "stream/streamtest", "internal/test/history", "runtime", "sync",
	"internal/processor", "internal/processor/task", "internal/processor/election", "internal/processor/owner",
	"internal/processor/unread", "internal/processor/instance", "internal/processor/status",
	"internal/processor/follower", "internal/processor/poll", "internal/processor/tables",
}

// inLibrary reports whether a function is Runnel's or the runtime's, and so not the program's.
func inLibrary(function string) bool {
	pkg, _, _ := strings.Cut(strings.TrimPrefix(function, "github.com/runnelmq/runnel/"), ".")
	return slices.Contains(libraryPackages, pkg)
}
