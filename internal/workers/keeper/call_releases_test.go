package keeper

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// An older keeper refuses a call or a setting of a newer worker in a reply, so the other calls on the connection go on.
func TestWorkerOfANewerRelease(t *testing.T) {
	eng := kit.Must(stream.OpenMemory(nil))(t)
	defer eng.Close()
	s := NewServer(eng)
	defer s.Close()
	wantRefusal := func(request []byte, into call, cause string) {
		t.Helper()
		err := decodeReply(kit.Must(s.Serve(t.Context(), Peer{}, request))(t), into)
		if !errors.Is(err, kafka.ErrUnsupported) || errors.Is(err, kafka.ErrOutcomeUnknown) || !strings.Contains(err.Error(), cause) {
			t.Errorf("got %v, want ErrUnsupported with %q", err, cause)
		}
	}

	wantRefusal(binary.AppendVarint(nil, int64(len(calls))), new(getCall), "does not know the call")
	open := &openCall{worker: "w", config: stream.QueueConfig{Topics: []string{"t"}}, settings: []setting{{name: "Future", number: 1}}}
	wantRefusal(kit.Must(encodeRequest("q", open))(t), open, "QueueConfig.Future")
	kit.Eq(t, "the queue exists", s.broker.Queues().Has("q"), false)
}

// fixedReply is a keeper that has one reply for all calls.
type fixedReply []byte

func (r fixedReply) Call(context.Context, []byte) ([]byte, error) { return r, nil }

// An older worker passes over the settings and the kinds of errors that only a newer keeper knows.
func TestKeeperOfANewerRelease(t *testing.T) {
	clientOf := func(reply fixedReply) *Client { return NewClient(reply, slog.New(slog.DiscardHandler), time.Minute) }
	description := encodeReply(&describeWithKindsCall{describeCall{settings: []setting{{name: "Future", number: 1}, {name: "PerKey", number: 2}}}}, nil)
	kit.Eq(t, "PerKey", kit.Must(clientOf(description).DescribeQueue(t.Context(), "q"))(t).Queue.PerKey, 2)

	const knownKind = 2
	var failure codec
	failure.text(new("a new failure"))
	number(&failure, new(int64(1)<<len(errorKinds)|1<<knownKind))
	err := clientOf(failure.buf).PauseJobs(t.Context(), "q", true)
	kit.Eq(t, "it has the known kind", errors.Is(err, errorKinds[knownKind]), true)
	kit.Eq(t, "text", err.Error(), "a new failure")
}
