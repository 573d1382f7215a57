package ops

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// pipeListener is a listener in virtual time. A nil connection makes Accept fail.
type pipeListener chan net.Conn

func (l pipeListener) Addr() net.Addr { return nil }
func (l pipeListener) Close() error   { close(l); return nil }

func (l pipeListener) Accept() (net.Conn, error) {
	if c := <-l; c != nil {
		return c, nil
	}
	return nil, errors.New("too many open files")
}

// noteList is an Observer that keeps the notes.
type noteList []string

func (*noteList) Progress(Progress) {}

func (n *noteList) Notef(format string, args ...any) { *n = append(*n, fmt.Sprintf(format, args...)) }

// servePipes serves e until it closes. The first Accept fails.
func servePipes(t *testing.T, e *stream.Engine) *Target {
	l := make(pipeListener)
	kit.Check(t, internals.Broker(e).Servers.AttachServer(NewServer(e, l)))
	l <- nil
	return &Target{observer: new(noteList), dial: func() (net.Conn, error) {
		client, server := net.Pipe()
		l <- server
		return client, nil
	}}
}

var misbehave = define("test.misbehave", ReadAll, func(ctx context.Context, _ *stream.Engine, how string, out Out[int]) error {
	switch how {
	case "panic":
		panic("bug")
	case "wait":
		<-ctx.Done()
	case "flood":
		for out.Send(0) == nil {
		}
	case "damage":
		return &stream.CorruptError{}
	}
	return ctx.Err()
})

func tryServer(t *testing.T, target *Target, how string) error {
	return misbehave.Run(t.Context(), target, how, func(int) error { return nil })
}

// sendRaw connects and sends text in the background.
func sendRaw(t *testing.T, target *Target, text string) net.Conn {
	c, _, err := target.connect(t.Context())
	kit.Check(t, err)
	go io.WriteString(c, text)
	synctest.Wait()
	return c
}

func misbehaveRequest(how string) string {
	return fmt.Sprintf(`{"version":3,"op":"test.misbehave","body":%q}`+"\n", how)
}

// A bad request or a panic gets an error, and the server goes on.
func TestServerSurvivesBadRequests(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		target := servePipes(t, e)
		cases := map[string]string{
			"GET / HTTP/1.1":          "cannot read the request",
			`{"version":3,"op":"no"}`: "has no operation",
			misbehaveRequest("panic"): "panicked",

			`{"version":3,"op":"topics.delete","body":{"topic":"t","dry_run":true}}`: "unknown field",

			strings.Repeat(",", maxRequestCommas+1): "too large",
		}
		if kit.Long() {
			cases[strings.Repeat(" ", maxRequestBytes+1)] = "too large"
		}
		for text, want := range cases {
			got := kit.Must(io.ReadAll(sendRaw(t, target, text+"\n")))(t)
			kit.Eq(t, string(got), strings.Contains(string(got), want), true)
		}
		kit.Eq(t, "damage keeps its kind", errors.Is(tryServer(t, target, "damage"), stream.ErrCorrupt), true)
	})
}

// Peers that do not send, do not read or have gone are limited in number, lose their place, and do not delay Close.
func TestServerDropsStuckPeers(t *testing.T) {
	for _, text := range []string{"{", misbehaveRequest("flood"), misbehaveRequest("wait")} {
		streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
			target := servePipes(t, e)
			var peers []net.Conn
			for range maxConnections {
				peers = append(peers, sendRaw(t, target, text))
			}
			kit.Eq(t, "refused", strings.Contains(fmt.Sprint(tryServer(t, target, "")), "already serving"), true)
			if text == misbehaveRequest("wait") {
				peers[0].Close()
			}
			time.Sleep(replyTimeout + time.Second)
			kit.Check(t, tryServer(t, target, ""))

			synctest.Wait()
			sendRaw(t, target, text)
			begin := time.Now()
			kit.Check(t, e.Close())
			kit.Eq(t, "Close took", time.Since(begin), lastWriteTimeout)
		})
	}
}

// A running command learns that the engine has closed.
func TestServerSaysThatItCloses(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		time.AfterFunc(time.Hour, func() { e.Close() })
		kit.Eq(t, "closed", errors.Is(tryServer(t, servePipes(t, e), "wait"), stream.ErrClosed), true)
	})
}

// A stopped program does not hang the command.
func TestClientGivesUpWithoutGreeting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := net.Pipe()
		err := tryServer(t, &Target{dial: func() (net.Conn, error) { return c, nil }}, "")
		kit.Eq(t, "gave up", strings.Contains(fmt.Sprint(err), "does not answer"), true)
	})
}

// Only known operations pass readRequest, and any bytes survive as Text.
func FuzzRequest(f *testing.F) {
	f.Add([]byte(misbehaveRequest("wait")))
	f.Add([]byte("\xff\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if req, err := readRequest(bytes.NewReader(b)); err == nil && handlers[req.Op].serve == nil {
			t.Errorf("accepted %q", req.Op)
		}
		var text Text
		_ = json.Unmarshal(b, &text)
		kit.Check(t, json.Unmarshal(kit.Must(json.Marshal(Text(b)))(t), &text))
		kit.Eq(t, "text", text, Text(b))
	})
}

// Results that are written in batches arrive whole and in order.
func TestServerBatchesResults(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		var got, want []string
		for i := range 2 * batchBytes / 240 {
			want = append(want, fmt.Sprintf("%0240d", i))
			kit.Check(t, e.Admin().CreateTopic(t.Context(), want[i], stream.TopicConfig{}))
		}
		kit.Check(t, ListTopics.Run(t.Context(), servePipes(t, e), TopicsRequest{}, func(r Topic) error {
			got = append(got, r.Topic)
			return nil
		}))
		kit.Eq(t, "topics", got, want)
	})
}
