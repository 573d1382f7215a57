package state_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// schemaCodec stands for a codec that needs a schema from a registry to decode a value.
type schemaCodec struct {
	stream.Codec[string]
	registry *http.Client
}

func (c schemaCodec) Decode(value []byte) (string, error) {
	if err := c.fetchSchema(); err != nil {
		return "", stream.RetryAfter(30*time.Second, err) // the value is not to blame
	}
	return c.Codec.Decode(value)
}

func (c schemaCodec) fetchSchema() error {
	resp, err := c.registry.Get("http://localhost/schemas/ids/1")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("the registry answers %s", resp.Status)
	}
	return nil
}

func startCopier(t *testing.T, c stream.Client, registry *http.Client) {
	p, err := state.New(c, state.Config{Name: "copier"})
	if err != nil {
		t.Fatal(err)
	}
	orders := state.Input[string]{Topic: "orders", Codec: schemaCodec{stream.StringCodec(), registry}}
	orders.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[string]) error {
		state.Output[string]{Topic: "copies", Codec: stream.StringCodec()}.Produce(tx, r.Key, r.Value)
		return nil
	})
	streamtest.Go(t, p.Run)
}

func TestRegistryIsAway(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		awayUntil := time.Now().Add(5 * time.Second)
		registry := httptest.NewTestServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if time.Now().Before(awayUntil) {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			fmt.Fprint(w, `{"schema": "\"string\""}`)
		}))
		startCopier(t, eng, registry.Client())
		streamtest.Produce(t, eng, "orders", "tea")
		streamtest.WaitCaughtUp(t, eng, "copier")
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "copies"), "tea")
	})
}
