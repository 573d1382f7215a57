package streamtest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A dependency needs real time, so these tests make few runs. TestTorture in stream/wire/interop tries all faults, also with PostgreSQL.

// postingService posts each of its three records to a server that counts them, and then commits it. All runs share that count.
func postingService(t *testing.T) streamtest.Service {
	var rows atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if _, err := io.ReadAll(r.Body); err == nil {
			rows.Add(1)
		}
	}))
	t.Cleanup(server.Close)
	s := serviceOf(func(ctx context.Context, c *kgo.Client, records []*kgo.Record) error {
		url := "http://" + streamtest.DependencyAddr(ctx, "db")
		response, err := server.Client().Post(url, "text/plain", strings.NewReader(string(records[0].Value)))
		if err != nil {
			return err
		}
		return errors.Join(response.Body.Close(), c.CommitRecords(ctx, records...))
	})
	s.Output, s.Quiet = nil, 100*time.Millisecond
	s.Dependencies = map[string]string{"db": server.Listener.Addr().String()}
	s.Before = func(ctx context.Context) error {
		rows.Store(0)
		if addr := streamtest.DependencyAddr(ctx, "db"); addr != server.Listener.Addr().String() {
			return fmt.Errorf("the address is %s", addr)
		}
		return nil
	}
	s.Check = func(context.Context, []stream.Record) error {
		if n := rows.Load(); n != 3 {
			return fmt.Errorf("%d rows", n)
		}
		return nil
	}
	return s
}

func TestServiceReplayAtADependency(t *testing.T) {
	kit.Slow(t)
	for fault, want := range map[string][]string{
		"cut-request:db:5": {"has passed 1 run", `did not come at: exchange 4 to 7 with "db"`},
		"cut-answer:db:4":  {"failed: ", "check: 4 rows", `> `, "It was started again", "RUNNEL_SERVICE_FAULT=cut-answer:db:3 "},
		"hold:db:9":        {"failed: ", `no fault has fired`, `exchange 7 to 11 with "db"`},
		"hold:cache:1":     {"failed: ", `"cache", which is not in Service.Dependencies`},
	} {
		t.Setenv("RUNNEL_SERVICE_FAULT", fault)
		kit.Contains(t, trapReport(t, postingService(t)), want...)
	}
}

func TestServiceErrorsWithADependency(t *testing.T) {
	kit.Slow(t)
	noRoom := func(context.Context) error { return errors.New("no room") }
	for want, change := range map[string]func(s *streamtest.Service){
		`has the name "my db"`:                func(s *streamtest.Service) { s.Dependencies["my db"] = s.Dependencies["db"] },
		`a host and a port for "db"`:          func(s *streamtest.Service) { s.Dependencies["db"] = "postgres://" + s.Dependencies["db"] },
		"Service.Before fails: no room":       func(s *streamtest.Service) { s.Before = noRoom },
		`"db" is not in Service.Dependencies`: func(s *streamtest.Service) { s.Dependencies = nil },
		`has not connected to the proxy for "cache", so no fault can come there. It has to use the address in ` +
			`streamtest.DependencyAddr(ctx, "cache")`: func(s *streamtest.Service) { s.Dependencies["cache"] = s.Dependencies["db"] },
		`Each run finds what the last has left in ["db"], unless Service.Before removes it`: func(s *streamtest.Service) { s.Before = nil },
		"Service.Check passes before the service has started": func(s *streamtest.Service) {
			s.Before, s.Check = nil, func(context.Context, []stream.Record) error { return nil }
		},
	} {
		s := postingService(t)
		change(&s)
		kit.Contains(t, trapReport(t, s), "failed: ", want)
	}
	fails(t, postingService(t), "Service.Dependencies needs real time")
}
