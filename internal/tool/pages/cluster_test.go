package pages

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

func pageOf(t *testing.T, c stream.Client, hide func(*stream.Record)) *shop {
	config := Config{Use: UseClient(c), Logger: slog.New(slog.DiscardHandler), Authenticate: admitAll, AllowChanges: true, Hide: hide}
	return &shop{t: t, client: c, site: New(config)}
}

// The page of a cluster names the keeper and the workers, shows a job's record through Hide, and claims nothing of topics or disks.
func TestScreensOfACluster(t *testing.T) {
	for kind, keeper := range map[backendtest.Kind]string{backendtest.Worker: "Keeper the server", backendtest.Elected: "Keeper keeper"} {
		t.Run(string(kind), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := connect(t, kind)
				withJobs(t, c)
				time.Sleep(5 * time.Minute) // the rig's keeper is slow to notice that the worker has joined the group
				s := pageOf(t, c, func(r *stream.Record) { r.Value = []byte("masked") })
				s.sees("?", "All answer", "Dead jobs 1 in 1 queue with a keeper", "mail running")
				s.sees("?queue=mail", keeper, "Workers")

				job := jobAddress("mail", "jobs", 0, 0)
				record := s.linkTo(job, "Record")
				s.sees(record, "runnel.id order-7", "masked")
				kit.Eq(t, "download", s.get(s.linkTo(record, "Download")), "masked")
				for _, address := range []string{"?", "?queue=mail", "?list=queues", job, record} {
					for _, foreign := range []string{"?topic=", "list=topics", "list=groups", "On disk"} {
						kit.Eq(t, address+" has "+foreign, strings.Contains(s.get(address), foreign), false)
					}
				}
				for _, address := range []string{"?topic=jobs", "?list=topics", "?group=g", "?topic=jobs&partition=0&offset=0"} {
					w := s.request(http.MethodGet, address, nil)
					kit.Eq(t, "status of "+address, w.Code, http.StatusNotFound)
					kit.Contains(t, textOf(w.Body.String()), "use Kafka's tools")
				}
			})
		})
	}
}

// Without a keeper the page shows the jobs, and does not become the keeper. A queue that has lost its state hides no other.
func TestClusterWithoutAKeeper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, kafka := t.Context(), backendtest.NewCluster(t, backendtest.Elected, &stream.Options{})
		c := kafka.Start()
		lost := kit.Must(c.NewQueue(ctx, stream.QueueConfig{Group: "lost", Topics: []string{"other"}}))(t)
		for name, q := range map[string]stream.Queue{"mail": withJobs(t, c), "lost": lost} {
			kit.Check(t, q.Close(ctx))
			kafka.Resign(name)
		}
		kit.Check(t, c.Admin().DeleteTopic(ctx, "_runnel.lost.state"))
		settle()

		s := pageOf(t, c, nil)
		s.sees("?", "1 without an answer", "Queue lost:", "lost no answer –", "mail no workers 1", "Without workers 1")
		s.sees("?queue=mail&state=dead", "Keeper none", "No worker is up", "no ink")
		s.sees(jobAddress("mail", "jobs", 0, 0), "reserve")
		s.sees("?find=order", "order-7")
		s.sees("?queue=mail", "Keeper none")
	})
}

// A client without FullQueues gets the backlog of its share groups and the schedules, and learns why there is no more.
func TestScreensOfShareGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		engine := connect(t, backendtest.Engine).(*stream.Engine)
		kit.Check(t, withJobs(t, engine).Close(t.Context()))
		c := kit.Must(cluster.Connect(t.Context(), []string{"runnel:9092"}, &cluster.Options{Dial: wire.Dialer(engine)}))(t)
		defer c.Close()

		s := pageOf(t, c, nil)
		s.sees("?", "mail no workers", "Dead jobs – in 0 queues with a keeper")
		s.sees("?queue=mail", "This queue is a share group", "Unfinished")
		s.sees("?list=schedules", "nightly")
		s.sees("?schedule=nightly", "this leaves out mail")
		s.sees("?find=order", "this leaves out mail")
		kit.Contains(t, s.confirm("?queue=mail&change=pause"), "400 ", "needs a queue with a keeper")
		kit.Eq(t, "status of a job", s.request(http.MethodGet, jobAddress("mail", "jobs", 0, 0), nil).Code, http.StatusBadRequest)
	})
}

// A queue's screen names the kinds of its workers, wherever those run.
func TestKindsOfWorkers(t *testing.T) {
	eachShop(t, stream.QueueConfig{}, func(s *shop) {
		settle()
		_, workers, _ := strings.Cut(s.get("?queue=q"), `id="workers"`)
		workers, _, _ = strings.Cut(workers, "</section>")
		kit.Contains(s.t, textOf(workers), "Kinds", "script")
	})
}
