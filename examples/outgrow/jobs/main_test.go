package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The service sends the same mails on an engine and as a worker of one.
func TestBothBackends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := streamtest.Kafka(t)
		worker, err := cluster.Connect(t.Context(), []string{server.Addr}, &cluster.Options{Dial: server.Dial, FullQueues: true})
		if err != nil {
			t.Fatal(err)
		}
		defer worker.Close()
		for _, c := range []stream.Client{streamtest.New(t), worker} {
			ctx, stop := context.WithCancel(t.Context())
			time.AfterFunc(time.Minute, stop)
			var out strings.Builder
			err := serve(ctx, c, strings.NewReader("ann hello\nann hello\nann bye\n"), &out)
			if want := "sent: ann hello\nsent: ann bye\n"; err != nil || out.String() != want {
				t.Fatalf("got %q and %v, want %q", out.String(), err, want)
			}
		}
	})
}
