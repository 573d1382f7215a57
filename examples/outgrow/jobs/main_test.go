package main

import (
	"context"
	"net/url"
	"path"
	"path/filepath"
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
		worker, err := cluster.Connect(t.Context(), []string{server.Addr}, &cluster.Options{Dial: server.Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer worker.Close()
		for _, c := range []stream.Client{streamtest.New(t), worker} {
			wantMails(t, c, "ann hello\nann hello\nann bye\n", "sent: ann hello\nsent: ann bye\n")
		}
	})
}

// A new machine knows from the copy which mails have been sent.
func TestCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		remote := url.URL{Scheme: "file", Path: path.Join("/", filepath.ToSlash(t.TempDir()))}
		onNewMachine := func(input, want string) {
			c, err := open(t.Context(), t.TempDir(), remote.String(), "")
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			wantMails(t, c, input, want)
		}
		onNewMachine("ann hello\n", "sent: ann hello\n")
		onNewMachine("ann hello\nann bye\n", "sent: ann bye\n")
	})
}

// wantMails runs the service for a minute.
func wantMails(t *testing.T, c stream.Client, input, want string) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	time.AfterFunc(time.Minute, stop)
	var out strings.Builder
	if err := serve(ctx, c, strings.NewReader(input), &out); err != nil || out.String() != want {
		t.Fatalf("got %q and %v, want %q", out.String(), err, want)
	}
}
