//go:build linux

package upgrade

import (
	"os/exec"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/cluster"
)

// toolsMeetReleasedKeeper runs the checkout's command and monitor on a queue of the release, first with its keeper and then without.
func toolsMeetReleasedKeeper(s *site) {
	s.passTo(released)
	s.work(released)
	s.stopInstance(checkout)
	p := s.instances[released]
	p.wantFailure(p.enqueue(Order{Kind: "card", ID: "card-1", Args: "paid"}), "declined")
	s.work()
	p.enqueue(Order{Kind: "echo", ID: "echo-1"})

	queues := func(line string, texts ...string) {
		s.Helper()
		args := slices.Concat([]string{"queues"}, strings.Fields(line), []string{"--servers", strings.Join(s.addresses, ",")})
		if !strings.HasPrefix(line, "find") {
			args = append(args, "--group", s.queue)
		}
		out, _ := exec.CommandContext(s.Context(), s.programs.path(checkout, "runnel"), args...).CombinedOutput()
		kit.Contains(s, string(out), texts...)
	}
	client := kit.Must(cluster.Connect(s.Context(), s.addresses, &cluster.Options{FullQueues: true, CacheDir: s.TempDir()}))(s)
	defer client.Close()
	monitor := cluster.NewMonitor(client, s.queue)
	wantMetrics := func(ready string, hasOldestReady bool) {
		s.Helper()
		var text strings.Builder
		kit.Await(s, hangTime, "the metrics", func() bool {
			m := monitor.Metrics()
			return m.Err == nil && m.WritePrometheus(&text) == nil
		})
		kit.Contains(s, text.String(), `runnel_queue_ready_records{queue="`+s.queue+`"} `+ready)
		kit.Eq(s, "the oldest ready job is known", strings.Contains(text.String(), "oldest_ready_seconds"), hasOldestReady)
	}

	wantMetrics("1", false)
	keeper := "the server"
	if s.listener == nil {
		keeper = " at 127.0.0.1"
	}
	queues("describe", keeper, "worker ", "dead         1")
	queues("find --text card", "card-1")
	queues("show --id card-1", "declined")
	queues("timeline --id card-1", "older release")
	queues("cancel-job --id echo-1", "cancelled")
	queues("run-now --state dead", "1 job made due")
	s.wantKeeper()

	s.stopInstance(released)
	wantMetrics("1", s.listener == nil)
	queues("jobs --state ready", "card-1")
	queues("pause", "paused")
	s.startInstance(released)
	kit.Eq(s, "jobs that the release finds afterwards", len(s.instances[released].list("")), 1)
	s.stopInstance(released)
	s.stopServer()
}
