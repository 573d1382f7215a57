package main

import (
	"sync"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

func init() { register(monitorCommand) }

type monitorFlags struct {
	listen      string
	allowRemote bool
	queues      []string
}

func monitorCommand(a *app) *cobra.Command {
	var f monitorFlags
	const short = "Serve the backlog of a cluster's queues as metrics, even while no worker is up"
	c := &cobra.Command{
		Use: "monitor --servers HOST:PORT", Short: short,
		Long: short + `

It serves /metrics, /livez and /readyz until interrupted, without TLS or a password. It never becomes a queue's keeper.
It stays ready while the servers are down. While a queue on Kafka has no keeper, it keeps a copy of the queue's
state in --cache-dir.
A figure that it does not know is left out. If a queue does not answer in 5 s, runnel_metrics_incomplete is 1.`,
		Example: "  runnel monitor --servers kafka1:9092\n" +
			"  runnel monitor --servers kafka1:9092 --group mail --listen :9090 --allow-remote",
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return a.monitor(f) },
	}
	a.servers.addServers(c)
	a.servers.addCacheDir(c)
	_ = c.MarkPersistentFlagRequired("servers")
	c.Flags().StringVar(&f.listen, "listen", "127.0.0.1:9090", "the `host:port` to listen on; port 0 picks a free one")
	c.Flags().BoolVar(&f.allowRemote, "allow-remote", false, "permit an address beyond loopback")
	namesFlag(c, &f.queues, "group", "only the queues with these `names`")
	return c
}

func (a *app) monitor(f monitorFlags) error {
	ln, err := listenOn("--listen", f.listen, f.allowRemote)
	if err != nil {
		return err
	}
	defer ln.Close()
	client, err := a.connectToServers()
	if err != nil {
		return err
	}
	defer client.Close()

	queues := &notingMonitor{Monitor: cluster.NewMonitor(client, f.queues...), out: a.out}
	stop := a.serveHTTP(ln, "--listen", monitorHandler(func() error { return nil }, queues.metrics))
	defer stop()
	address := "http://" + ln.Addr().String() + "/metrics"
	if err := a.out.result(map[string]string{"url": address}, "the metrics are at %s", address); err != nil {
		return err
	}
	<-a.ctx.Done()
	return nil
}

// notingMonitor wraps a Monitor, and prints why figures are missing whenever that reason changes. The metrics have no place for the reason.
type notingMonitor struct {
	*cluster.Monitor
	out *output

	mu     sync.Mutex
	reason string
}

func (n *notingMonitor) metrics() stream.Metrics {
	m := n.Metrics()
	note := ""
	if m.Err != nil {
		note = "figures are missing or too low: " + flagsForFields.Replace(m.Err.Error())
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if note != n.reason && note != "" {
		n.out.Notef("%s", note)
	}
	n.reason = note
	return m
}
