package main

import (
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/internal/tool/stats"
	"github.com/runnelmq/runnel/stream"
)

func init() { register(perfCommand) }

func perfCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use: "perf", Short: "Measure throughput and latency",
		Long: `Measure throughput and latency

perf run takes a whole workload, sweeps a setting, and finds the highest rate that lasts. The rest of this text is about
produce, consume and e2e, which take the command lines of Kafka's tools.

If a program has the directory open, the measurement runs inside it, and competes with its work.
With --servers it runs here, against a Runnel server or a Kafka cluster.
Sizes count keys and values before compression. Percentiles cover every record, and are up to 1/64 too high.

Latency counts from the call that sends a record. A stall also keeps later records from being sent, which that hides.
So with --throughput, each result also has the delay from when the records were due. It includes the error of
the system's timers, which can be a millisecond. It grows steadily if the throughput cannot be kept.`,
		Example: `  runnel perf run ./scratch
  runnel perf produce ./scratch --topic test --num-records 1000000
  runnel perf consume ./scratch --topic test
  runnel perf e2e ./scratch --topic test`,
		RunE: func(c *cobra.Command, _ []string) error { return usageError(c, "choose run, produce, consume or e2e") },
	}
	c.AddCommand(perfRunCommand(a), perfProduceCommand(a), perfConsumeCommand(a), perfEndToEndCommand(a))
	return c
}

func perfProduceCommand(a *app) *cobra.Command {
	var req ops.PerfRequest
	var c *cobra.Command
	c = dirCommand("produce", `Measure a producer, like kafka-producer-perf-test

Values are random capital letters, or those of --payload-file. Latency runs from the call to the acknowledgement.
Without --throughput the producer's buffer can fill, and latency then includes the time spent there.
To time each record costs about as much as to send it, so perf run reaches a higher rate.
The file may have up to a million values and 256 MiB, or inside a running program 130 000 and 24 MiB.
A missing directory or topic is created. The records stay, so a topic that ends in other records is refused.

With --servers, each partition has five batches in flight, or fewer if max.in.flight.requests.per.connection says so.
For a distant broker, use --batch-size 1000000, the client's own default. At most about 15 s of records are buffered.
The check of an existing topic needs the right to read it.

--producer-props and --command-property are --property, and each takes several settings.
--producer.config is --command-config. These settings are known:
`+wrapNames(producerProperties),
		`runnel perf produce ./scratch --topic test --num-records 1000000 --record-size 100
runnel perf produce ./scratch --topic test --throughput 50000 --producer-props acks=1 buffer.memory=67108864
runnel perf produce --servers kafka1:9092 --topic test --payload-file orders.jsonl --compression-type zstd`,
		func(dir string) error {
			req.BatchSize = max(req.BatchSize, 1) // to Kafka, 0 is no batching, and to a Runnel producer the default
			if c.Flags().Changed("transaction-duration-ms") && req.TxnDuration > 0 && req.TransactionalID == "" {
				req.TransactionalID = ops.Text("runnel-perf-" + strings.ToLower(rand.Text()))
			}
			if a.usesServers() && req.TransactionalID != "" && (req.Acks == stream.AcksNone || req.Acks == stream.AcksWritten) {
				a.out.Notef("--acks has no effect: a transaction is sent with acks=all")
			}
			return a.measure(c, dir, ops.PerfProduce, req, "sent")
		})
	perfWriteFlags(c, &req, 1_000_000)
	c.Flags().Int64Var(&req.WarmupRecords, "warmup-records", 0, "`number` of first records that a further result, the steady state, leaves out")
	choiceFlag(c, &req.Keys, "key-distribution", map[string]ops.PerfKeys{"none": "", "range": ops.KeysInTurn, "random": ops.RandomKeys},
		"the `keys`: none (default), range (in turn) or random")
	c.Flags().Int64Var(&req.KeyRange, "record-key-range", 0, "`number` of different keys, which are decimal numbers from 0")
	millisFlag(c, &req.Linger, "linger-ms", 0, "`ms` that a batch waits for more records")
	c.Flags().IntVar(&req.BatchSize, "batch-size", 16<<10, "`bytes` at which a batch is full; 0: a batch for each record")
	nameFlag(c, &req.TransactionalID, "transactional-id", "produce in transactions with this `id`")
	millisFlag(c, &req.TxnDuration, "transaction-duration-ms", 3000, "`ms` after which a transaction is committed; above 0, it turns them on")
	a.addPerfProperties(a.acceptServersWithoutQueues(c), &req, producerProperties)
	c.Flags().AddFlag(&pflag.Flag{Name: "producer-props", Value: c.Flag("property").Value, Hidden: true})
	return c
}

func perfConsumeCommand(a *app) *cobra.Command {
	var req ops.PerfRequest
	var threads int
	var c *cobra.Command
	c = dirCommand("consume", `Measure a consumer, like kafka-consumer-perf-test

It reads all partitions without a group, and commits nothing. Records that were written or read lately come from the page cache.
Without --timeout, it waits up to 3 minutes for a record that a cluster has, since the link may be slow.

--command-property is --property, and takes several settings. --consumer.config is --command-config. These settings are known:
`+wrapNames(consumerProperties),
		`runnel perf consume ./scratch --topic test
runnel perf consume --servers kafka1:9092 --topic test --num-records 1000000`,
		func(dir string) error {
			if threads != 1 {
				a.out.Notef("--threads has no effect: there is one consumer")
			}
			req.IsTimeoutGiven = c.Flags().Changed("timeout")
			return a.measure(c, dir, ops.PerfConsume, req, "read")
		})
	perfFlags(c, &req)
	c.Flags().Int64Var(&req.Records, "num-records", 0, "`number` of records; default: all that are there")
	c.Flags().Int64Var(&req.Records, "messages", 0, "the same `number`, as older Kafka spells it")
	c.Flags().BoolVar(&req.FromLatest, "from-latest", false, "read only new records")
	millisFlag(c, &req.Timeout, "timeout", 10_000, "`ms` to wait for a record, with --num-records or --from-latest")
	req.Isolation = ops.ReadCommitted
	choiceFlag(c, &req.Isolation, "isolation-level", map[string]ops.IsolationLevel{
		"read_uncommitted": ops.ReadUncommitted, "read_committed": ops.ReadCommitted,
	}, "the `level`: read_committed (default) or read_uncommitted")
	c.Flags().IntVar(&req.FetchSize, "fetch-size", 0, "`bytes` that a poll returns at most (default 50 MiB)")
	// These flags of Kafka's tool are accepted and ignored. Kafka's tool ignores --threads too, and the output here always has the
	// form that the other two flags ask for.
	c.Flags().IntVar(&threads, "threads", 1, "")
	c.Flags().Bool("show-detailed-stats", false, "")
	c.Flags().Bool("hide-header", false, "")
	for _, name := range []string{"threads", "show-detailed-stats", "hide-header"} {
		_ = c.Flags().MarkHidden(name)
	}
	a.addPerfProperties(a.acceptServersWithoutQueues(c), &req, consumerProperties)
	return c
}

func perfEndToEndCommand(a *app) *cobra.Command {
	var req ops.PerfRequest
	var c *cobra.Command
	c = dirCommand("e2e", `Measure the latency from producer to consumer, like kafka-e2e-latency

It sends one record at a time, waits for the acknowledgement, and then reads and compares it.
A missing directory or topic is created. The records stay, so a topic that ends in other records is refused.`,
		"runnel perf e2e ./scratch --topic test --num-records 10000 --acks 1",
		func(dir string) error { return a.measure(c, dir, ops.PerfEndToEnd, req, "sent and read") })
	perfWriteFlags(c, &req, 10_000)
	c.Flags().Var(c.Flag("acks").Value, "producer-acks", "the `level` of --acks, as Kafka spells it")
	c.Flags().IntVar(&req.KeySize, "record-key-size", 0, "`bytes` of each key; 0: no key")
	a.addPerfProperties(a.acceptServersWithoutQueues(c), &req, endToEndProperties)
	return c
}

func perfFlags(c *cobra.Command, req *ops.PerfRequest) {
	topicFlag(c, &req.Topic)
	millisFlag(c, &req.Interval, "reporting-interval", 5000, "`ms` between results; 0: only the total")
}

func perfWriteFlags(c *cobra.Command, req *ops.PerfRequest, records int64) {
	perfFlags(c, req)
	var payloads payloadFile
	payloads.addFlags(c)
	c.PreRunE = func(*cobra.Command, []string) (err error) { // before a directory is created
		if req.Payloads, err = payloads.read(); err != nil {
			return err
		}
		return req.CheckWrite()
	}
	c.Flags().Int64Var(&req.Records, "num-records", records, "`number` of records")
	c.Flags().IntVar(&req.RecordSize, "record-size", 100, "`bytes` of each value")
	c.MarkFlagsMutuallyExclusive("record-size", "payload-file")
	c.Flags().IntVar(&req.Partitions, "partitions", 1, "`number` of partitions, if the topic is created")
	c.Flags().Float64Var(&req.Throughput, "throughput", -1, "`records` a second at most; -1: no limit")
	choiceFlag(c, &req.Acks, "acks", map[string]stream.Acks{
		"0": stream.AcksNone, "1": stream.AcksWritten, "all": stream.AcksSynced, "-1": stream.AcksSynced,
	}, "the `level`: 0, 1 (written), or all (synced; on Kafka, replicated; the default outside transactions)")
	compressionFlag(c, &req.Compression, "compression-type")
}

// millisFlag adds a flag for a number of milliseconds.
func millisFlag(c *cobra.Command, p *time.Duration, name string, def int, usage string) {
	*p = time.Duration(def) * time.Millisecond
	c.Flags().Func(name, fmt.Sprintf("%s (default %d)", usage, def), func(s string) error {
		n, err := parseNumber(s, int32(0))
		*p = time.Duration(n) * time.Millisecond
		return err
	})
}

func (a *app) measure(c *cobra.Command, dir string, op ops.Op[ops.PerfRequest, ops.PerfResult], req ops.PerfRequest, verb string) error {
	a.servers.needsNoQueues = true
	a.quickClose = true
	return a.withTarget(dir, op.Access, func(t *ops.Target) error {
		if c.Flags().Changed("partitions") {
			a.noteOtherPartitions(t, req)
		}
		return op.Run(a.ctx, t, req, func(r ops.PerfResult) error { return a.printMeasurement(r, verb) })
	})
}

// noteOtherPartitions says if --partitions has no effect, because the topic exists. The measurement reports any error.
func (a *app) noteOtherPartitions(t *ops.Target, req ops.PerfRequest) {
	_ = ops.ListTopics.Run(a.ctx, t, ops.TopicsRequest{Topics: []string{req.Topic}}, func(topic ops.Topic) error {
		if topic.Partitions != req.Partitions {
			a.out.Notef("topic %s has %s, and not the %d of --partitions; name a new topic, or use 'runnel perf run --sweep'",
				req.Topic, english.Plural(topic.Partitions, "partition", ""), req.Partitions)
		}
		return nil
	})
}

func (a *app) printMeasurement(r ops.PerfResult, verb string) error {
	text := fmt.Sprintf("%s %s %s in %.3f s: %s records/s, %s/s", humanize.Comma(r.Records),
		english.PluralWord(int(min(r.Records, 2)), "record", ""), verb, r.Seconds,
		humanize.Comma(int64(r.RecordsPerSecond+0.5)), formatSize(int64(r.BytesPerSecond)))
	if r.Latency != nil {
		text += "; latency " + formatLatency(r.Latency)
	}
	if r.Total {
		text = "total: " + text
	} else if r.IsSteadyState {
		text = "steady state: " + text
	}
	if r.FromDue != nil {
		text += "; delay from when due " + formatLatency(r.FromDue)
	}
	return a.out.result(r, "%s", text)
}

func formatLatency(l *stats.Latency) string {
	return fmt.Sprintf("avg %v, p50 %v, p95 %v, p99 %v, p99.9 %v, max %v", threeDigits(l.Avg),
		threeDigits(l.P50), threeDigits(l.P95), threeDigits(l.P99), threeDigits(l.P999), threeDigits(l.Max))
}

func threeDigits(d time.Duration) time.Duration {
	unit := time.Nanosecond
	for d/unit >= 1000 {
		unit *= 10
	}
	return d.Round(unit)
}
