package ops

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// serveEraseOfRelease makes the socket answer as that of release 5, until the test ends.
func serveEraseOfRelease(t *testing.T) {
	for _, name := range []string{EraseKeys.name, PlanEraseKeys.name} {
		handler := handlers[name]
		t.Cleanup(func() { handlers[name] = handler })
		delete(handlers, name)
	}
	type request struct {
		Topic string   `json:"topic"`
		Keys  [][]byte `json:"keys"`
	}
	define(EraseKeys.name, Write, func(ctx context.Context, e *stream.Engine, req request, out Out[KeysErased]) error {
		info, err := stream.EraseKeys(ctx, e, req.Topic, req.Keys...)
		if err != nil {
			return err
		}
		return out.Send(KeysErased{Topic: req.Topic, Values: info.Found, Tombstones: info.Tombstones})
	})
}

// A program of an older release erases nothing in a dry run. Its keys are checked all the same.
func TestEraseInAnOlderProgram(t *testing.T) {
	serveEraseOfRelease(t)
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx := t.Context()
		kit.Check(t, e.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		a, value := []byte("a"), []byte("secret")
		streamtest.ProduceRecords(t, e, "t",
			stream.Record{Key: a, Value: value}, stream.Record{Key: []byte("a\x00b"), Value: value}, stream.Record{Key: []byte("gone")})
		target := servePipes(t, e)
		req := EraseRequest{Topic: "t", Keys: [][]byte{a, []byte("gone"), []byte("typo")}}

		_, err := Erase(ctx, target, req, true)
		kit.Says(t, err, stream.ErrUnsupported, "has no dry run")
		req.Arguments = []KeyArgument{{a, a}}
		result := kit.Must(Erase(ctx, target, req, false))(t)
		kit.Eq(t, "lookalikes", result.Lookalikes, []Lookalike{{"a\x00b", "a"}})
		kit.Eq(t, "values", result.Values, 1)
		kit.Eq(t, "unknown", result.Unknown, []Text{"typo"})
		kit.Eq(t, "deleted", result.Deleted, []Text{"gone"})
	})
}
