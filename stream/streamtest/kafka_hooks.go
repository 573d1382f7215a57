package streamtest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/stream"
)

// Match chooses the requests of Kafka clients to which a hook applies. A request has to fit all fields that are set.
type Match struct {
	// Kind is Kafka's name for the request, such as "Produce", "Fetch", "OffsetCommit", "JoinGroup", "Heartbeat", "EndTxn" or
	// "Metadata". It is required.
	Kind string
	// Topic and Group choose the requests that name this topic or group. A Produce and a Fetch name no group.
	Topic, Group string
	// If, if set, has to return true for the request. It is called concurrently, on the goroutines of the connections.
	If func(Request) bool

	// Skip is the number of such requests that pass before the hook applies.
	Skip int
	// Times is the number of requests to which the hook applies. Default: all, until it is removed.
	Times int
}

// Request is a request of a Kafka client. Its slices are shared by all hooks, so do not change them.
type Request struct {
	Kind     string
	ClientID string
	// Topics and Groups are all that the request names, sorted. A JoinGroup names the topics that its member subscribes to.
	Topics, Groups []string
	// Records are those of a Produce. They have no offsets.
	Records []stream.Record
	// Offsets are those of an OffsetCommit or a TxnOffsetCommit.
	Offsets map[stream.TopicPartition]int64

	// Body is the request without its header, in the encoding of Version. franz-go's package kmsg decodes it.
	Body    []byte
	Version int16
}

// Hook watches or disturbs requests, from the call that has returned it until Remove or the end of the test. It stays through Restart and
// PowerCut. It is safe for concurrent use.
//
// If several hooks would disturb a request, only the oldest applies. A hook that should disturb requests, and has never applied, fails the
// test at its end, unless it was removed. If the test fails, its output says how often each such hook has applied.
type Hook struct {
	set   *hooks
	match Match
	kind  intercept.Kind
	// disturb handles a request. It is nil for a hook that only watches.
	disturb func(x *intercept.Exchange) error
	delays  bool
	// needsAcksAll says that the hook passes over a Produce with other acks.
	needsAcksAll bool
	removed      chan struct{}

	// set.mu guards these.
	skipped  int
	requests []Request
	settled  int // the requests that Wait counts
}

// Watch returns a hook that only counts and keeps requests. It sees a request when that arrives, also if another hook then disturbs it.
func (k *KafkaBroker) Watch(t testing.TB, m Match) *Hook {
	t.Helper()
	return k.addHook(t, m, &Hook{})
}

// Refuse answers requests with an error, in the place of the response where Kafka puts it. code is Kafka's name for the error. Producers
// retry "NOT_ENOUGH_REPLICAS", for example, and give up at "TOPIC_AUTHORIZATION_FAILED".
//
// A refused request has no effect. If m has a Topic, the other topics of a Produce, a Fetch, a Metadata, a ListOffsets or a commit are
// served. A Produce is refused as on Kafka:
//
//   - "REQUEST_TIMED_OUT" and "NOT_ENOUGH_REPLICAS_AFTER_APPEND" come after the batch is stored. So the retry of a producer that is not
//     idempotent makes a duplicate.
//   - "NOT_ENOUGH_REPLICAS" and "NOT_ENOUGH_REPLICAS_AFTER_APPEND" apply only to requests with acks=all. Any producer can get
//     "NOT_LEADER_OR_FOLLOWER", and retries it.
//   - With acks=0 there is no response, so the connection is closed.
func (k *KafkaBroker) Refuse(t testing.TB, m Match, code string) *Hook {
	t.Helper()
	refusal, ok := intercept.CodeNamed(code)
	if !ok {
		t.Fatalf("streamtest: Kafka has no error named %q; its names are like NOT_ENOUGH_REPLICAS", code)
	}
	kind, _ := intercept.KindNamed(m.Kind) // addHook checks it
	needsAcksAll := kind == intercept.Produce && refusal.NeedsAcksAll()
	return k.addHook(t, m, &Hook{needsAcksAll: needsAcksAll, disturb: func(x *intercept.Exchange) error {
		if err := x.Refuse(refusal, m.Topic); err != nil {
			return err
		}
		x.Send()
		return nil
	}})
}

// Delay holds requests for the duration d, or until the hook is removed. They then take effect, even if the client has given up. Later
// requests on the same connection wait behind them.
func (k *KafkaBroker) Delay(t testing.TB, m Match, d time.Duration) *Hook {
	t.Helper()
	h := &Hook{delays: true}
	h.disturb = func(x *intercept.Exchange) error {
		if !chans.SleepUnless(x.Context(), d, h.removed) {
			return x.Context().Err()
		}
		return x.Pass()
	}
	return k.addHook(t, m, h)
}

// LoseRequest closes the connection when a request arrives, so the request has no effect.
func (k *KafkaBroker) LoseRequest(t testing.TB, m Match) *Hook {
	t.Helper()
	return k.addHook(t, m, &Hook{disturb: func(*intercept.Exchange) error { return intercept.ErrDisconnect }})
}

// LoseResponse lets a request take effect, and then closes the connection in place of the response.
func (k *KafkaBroker) LoseResponse(t testing.TB, m Match) *Hook {
	t.Helper()
	return k.addHook(t, m, &Hook{disturb: func(x *intercept.Exchange) error {
		_, err := x.Serve()
		return cmp.Or(err, intercept.ErrDisconnect)
	}})
}

// addHook completes h, which has only its action, and puts it into effect.
func (k *KafkaBroker) addHook(t testing.TB, m Match, h *Hook) *Hook {
	t.Helper()
	kind, ok := intercept.KindNamed(m.Kind)
	switch {
	case k.hooks == nil:
		t.Fatalf("streamtest: hooks need a broker from streamtest.Kafka")
	case !ok:
		t.Fatalf("streamtest: Kafka has no request named %q; its names are like Produce, Fetch and OffsetCommit", m.Kind)
	case m.Skip < 0 || m.Times < 0:
		t.Fatalf("streamtest: Match.Skip and Match.Times must not be negative")
	case m.Group != "" && (kind == intercept.Produce || kind == intercept.Fetch):
		t.Fatalf("streamtest: a %v request names no group; choose it by its topic", kind)
	}
	h.set, h.removed = k.hooks, make(chan struct{})
	h.match, h.kind = m, kind
	k.hooks.add(h)
	t.Cleanup(func() {
		h.Remove()
		switch count := h.Count(); {
		case !t.Failed():
		case count == 0 && h.disturb == nil:
			t.Logf("streamtest: the hook for %s has never applied", h.subject())
		case count > 0 && h.disturb != nil:
			t.Logf("streamtest: a hook has disturbed %d of the %s", count, h.subject())
		}
	})
	if h.disturb != nil { // its cleanup runs before the one above
		requireFiring(t, "the hook for "+h.subject(), "call its Remove", func() bool { return h.Count() > 0 || chans.IsClosed(h.removed) })
	}
	return h
}

// subject describes the requests of the hook.
func (h *Hook) subject() string {
	text := h.kind.String() + " requests"
	if h.match.Topic != "" {
		text += fmt.Sprintf(" of topic %q", h.match.Topic)
	}
	if h.match.Group != "" {
		text += fmt.Sprintf(" of group %q", h.match.Group)
	}
	if h.needsAcksAll {
		text += " with acks=all"
	}
	return text
}

// Count returns the number of requests to which the hook has applied so far.
func (h *Hook) Count() int {
	h.set.mu.Lock()
	defer h.set.mu.Unlock()
	return len(h.requests)
}

// Requests returns those requests, in the order of their arrival.
func (h *Hook) Requests() []Request {
	h.set.mu.Lock()
	defer h.set.mu.Unlock()
	return slices.Clone(h.requests)
}

// Wait waits until the broker has handled, refused or lost n requests of the hook. For a hook of Delay, it waits until they have arrived.
// It fails the test after one minute, after 24 hours of virtual time, or as SetWaitLimit says.
func (h *Hook) Wait(t testing.TB, n int) {
	t.Helper()
	what := fmt.Sprintf("%d %s", n, h.subject())
	err := retryUntilNil(t, what, nil, func(context.Context) error {
		h.set.mu.Lock()
		defer h.set.mu.Unlock()
		if h.settled < n {
			return fmt.Errorf("there have been %d", h.settled)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("streamtest: waiting for %s: %v", what, err)
	}
}

// Remove ends the hook, and releases the requests that it delays. It may be called more than once.
func (h *Hook) Remove() {
	h.set.mu.Lock()
	defer h.set.mu.Unlock()
	if i := slices.Index(h.set.active, h); i >= 0 {
		h.set.active = slices.Delete(slices.Clone(h.set.active), i, i+1)
		close(h.removed)
	}
}

// hooks are the hooks of one broker. It implements intercept.Interceptor.
type hooks struct {
	mu     sync.Mutex
	active []*Hook                  // oldest first; replaced, never changed
	added  map[intercept.Kind]int64 // counts all hooks that there have been
}

func (hs *hooks) add(h *Hook) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if hs.added == nil {
		hs.added = map[intercept.Kind]int64{}
	}
	hs.added[h.kind]++
	hs.active = append(slices.Clone(hs.active), h)
}

func (hs *hooks) Interest(kind intercept.Kind) int64 {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if !slices.ContainsFunc(hs.active, func(h *Hook) bool { return h.kind == kind }) {
		return 0
	}
	return hs.added[kind]
}

func (hs *hooks) Intercept(x *intercept.Exchange) error {
	hs.mu.Lock()
	active := hs.active
	hs.mu.Unlock()

	request := requestOf(x)
	var disturber *Hook
	for _, h := range active {
		isTooLate := h.disturb != nil && disturber != nil
		if isTooLate || !h.fits(x, request) || !h.take(request) {
			continue
		}
		if h.disturb != nil {
			disturber = h
		}
		if h.delays {
			h.settle()
		} else {
			defer h.settle()
		}
	}
	if disturber == nil {
		return x.Pass()
	}
	return disturber.disturb(x)
}

func requestOf(x *intercept.Exchange) Request {
	r := Request{
		Kind: x.Kind.String(), ClientID: x.ClientID, Topics: x.Topics, Groups: x.Groups, Records: x.Records,
		Body: x.Body(), Version: x.Version,
	}
	if len(x.Offsets) > 0 {
		r.Offsets = map[stream.TopicPartition]int64{}
	}
	for _, p := range x.Offsets {
		r.Offsets[p.TopicPartition] = p.Offset
	}
	return r
}

// fits reports whether a request is one that the hook's Match describes. It calls the test's code, so no lock is held.
func (h *Hook) fits(x *intercept.Exchange, r Request) bool {
	m := &h.match
	return x.Kind == h.kind &&
		(!h.needsAcksAll || x.AwaitsReplicas) &&
		(m.Topic == "" || slices.Contains(r.Topics, m.Topic)) &&
		(m.Group == "" || slices.Contains(r.Groups, m.Group)) &&
		(m.If == nil || m.If(r))
}

// take counts a request that fits, and reports whether Skip and Times let the hook apply to it.
func (h *Hook) take(r Request) bool {
	h.set.mu.Lock()
	defer h.set.mu.Unlock()
	if h.skipped < h.match.Skip {
		h.skipped++
		return false
	}
	if h.match.Times > 0 && len(h.requests) == h.match.Times {
		return false
	}
	h.requests = append(h.requests, r)
	return true
}

func (h *Hook) settle() {
	h.set.mu.Lock()
	defer h.set.mu.Unlock()
	h.settled++
}
