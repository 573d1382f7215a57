package main

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(consumeCommand) }

// consoleConsumer is one run of consume.
type consoleConsumer struct {
	a             *app
	req           ops.ConsumeRequest
	format        lineFormat
	fromBeginning bool
	timeoutMillis *int32

	line    []byte
	printed int64
}

func consumeCommand(a *app) *cobra.Command {
	r := &consoleConsumer{a: a}
	c := dirCommand("consume", `Print a topic's records

It prints the committed records that exist now, one partition after the other. --follow alone prints only new ones.
It joins no group and commits nothing. It skips damaged records, and then exits with status 1.

Each line is a value. \N is null, and text that is empty or unsafe is quoted as in a shell: $'a\nb'.
--json prints whole records. 'runnel produce' reads both forms back, but of the --print flags only --print-key.

--last merges the partitions by timestamp, for at most 100000 records. It does not count markers of transactions.`,
		`runnel consume ./data --topic orders --last 10
runnel consume ./data --topic orders --since 15m --follow --print-key
runnel consume ./data --topic orders --partition 2 --offset 1500 --max-messages 1 --json`, r.run)
	f := c.Flags()
	topicFlag(c, &r.req.Topic)
	numberFlag(c, &r.req.Partition, "partition", 0, "only the partition with this `number`")
	isolationFlag(c, &r.req.Committed, "print")

	f.BoolVar(&r.fromBeginning, "from-beginning", false, "start at the log start, also with --follow")
	f.Func("offset", "start at this `offset`, or at earliest or latest", r.setOffset)
	f.Func("since", "start at this `time` (UTC unless it has a zone), or this long ago, like 15m", r.setSince)
	numberFlag(c, &r.req.Last, "last", 0, "start with the newest `n` records of all partitions")
	nameFlag(c, &r.req.Group, "from-group", "start at the committed offsets of the group with this `name`")
	consumerGroups.complete(c, "from-group")
	c.MarkFlagsMutuallyExclusive("from-beginning", "offset", "since", "last", "from-group")

	f.BoolVarP(&r.req.Follow, "follow", "f", false, "wait for new records")
	numberFlag(c, &r.req.Max, "max-messages", 0, "stop after `n` records")
	numberFlag(c, &r.timeoutMillis, "timeout-ms", 1, "with --follow, stop after this many `ms` without a record")

	f.BoolVar(&r.format.key, "print-key", false, "print the key")
	f.BoolVar(&r.format.timestamp, "print-timestamp", false, "print the timestamp")
	f.BoolVar(&r.format.partition, "print-partition", false, "print the partition")
	f.BoolVar(&r.format.offset, "print-offset", false, "print the offset")
	f.BoolVar(&r.format.headers, "print-headers", false, "print the headers")
	r.format.separatorFlag(c)
	f.BoolVar(&r.format.raw, "raw", false, "do not quote keys and values, unless the output is a terminal")
	propertyFlag(c, "formatter-property",
		"print.key", "print.timestamp", "print.partition", "print.offset", "print.headers", "key.separator")
	return c
}

func (r *consoleConsumer) setOffset(s string) error {
	switch s {
	case "earliest":
		r.fromBeginning = true
	case "latest":
		r.req.Last = new(int64(0))
	default:
		n, err := parseNumber(s, int64(0))
		r.req.Offset = &n
		return err
	}
	return nil
}

func (r *consoleConsumer) setSince(s string) error {
	ms, err := r.a.parsePastTime(s)
	r.req.Since = &ms
	return err
}

func (r *consoleConsumer) run(dir string) error {
	req, op := r.req, ops.Consume
	if req.Follow && !r.fromBeginning && req.Offset == nil && req.Since == nil && req.Last == nil && req.Group == "" {
		req.Last = new(int64(0))
	}
	if r.timeoutMillis != nil {
		req.Idle = time.Duration(*r.timeoutMillis) * time.Millisecond
	}
	if req.Group != "" {
		op.Access = ops.ReadAll
	}
	r.format.raw = r.format.raw && !r.a.out.terminal
	if req.Follow {
		go r.a.out.watchPipe()
	}
	return run(r.a, dir, op, req, r.print)
}

func (r *consoleConsumer) print(records []ops.Record) (err error) {
	out := r.a.out
	for i := 0; i < len(records) && err == nil; i++ {
		if out.json {
			err = out.result(toJSON(r.req.Topic, &records[i]), "")
		} else {
			r.line = r.format.append(r.line[:0], &records[i])
			_, err = out.Write(r.line)
		}
	}
	r.printed += int64(len(records))
	if !out.terminal {
		out.Progress(ops.Progress{What: "records", Done: r.printed})
	}
	return err
}
