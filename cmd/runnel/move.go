package main

import (
	"errors"
	"fmt"
	"runtime/debug"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

func init() { register((*app).moveCommand) }

func (a *app) moveCommand() *cobra.Command {
	var to clusterFlags
	var o move.Options
	c := dirCommand("move", `Move topics, groups and queues to a Kafka cluster

1. Run it while the program works, as often as you like. Each run copies and verifies what is new.
2. Stop the program, and run it with --switch. That copies the rest, offsets and sequences.
3. When that has succeeded, start the program on the cluster.

With --full-queues, each job arrives in its state, for job.Open or cluster.Options.FullQueues.
Otherwise queues become share groups. Each run then first says what they would lose, and the switch is
refused while jobs would run early or twice.
A run that fails or is killed can be repeated, and writes no record twice. DIR keeps its data.`,
		"runnel move ./data --to kafka1:9092,kafka2:9092\nrunnel move ./data --to kafka1:9092,kafka2:9092 --switch",
		func(dir string) error {
			if err := o.Validate(); err != nil {
				return err
			}
			access := ops.ReadAll
			if o.Switch {
				access = ops.Write // the lock keeps the program from starting
			}
			err := a.withTarget(dir, access, func(t *ops.Target) error { return a.move(t, &to, o) })
			if o.Switch && errors.Is(err, stream.ErrLocked) {
				return fmt.Errorf("%w: stop the program before the switch", move.ErrBusy)
			}
			return err
		})
	to.addTarget(c)
	namesFlag(c, &o.Topics, "topic", "move only these `topics`")
	c.Flags().BoolVar(&o.Switch, "switch", false, "end the move; the program must be stopped")
	c.Flags().BoolVar(&o.FullQueues, "full-queues", false, "move each queue with all its jobs, ids and settings")
	nameFlag(c, &to.options.CacheDir, "cache-dir", "`directory` in which --full-queues builds each queue (default: the temporary one)")
	c.Flags().BoolVar(&o.SkipQueues, "skip-queues", false, "do not move the queues' starts, which need share groups")
	c.Flags().BoolVar(&o.AcceptQueueLoss, "accept-queue-loss", false, "switch even if jobs then run early or twice")
	o.RenameOutboxes = map[string]string{}
	c.Flags().Func("rename-outbox", "give an outbox another Config.Name on the cluster, as `old=new`", func(s string) error {
		old, name, _ := strings.Cut(s, "=")
		if old == "" || name == "" || o.RenameOutboxes[old] != "" {
			return errors.New("want old=new, once for each outbox")
		}
		o.RenameOutboxes[old] = name
		return nil
	})
	compressionFlag(c, &o.Compression, "compression-codec")
	return c
}

func (a *app) move(t *ops.Target, to *clusterFlags, o move.Options) error {
	to.options.ClientID = "runnel-move"
	to.options.FullQueues = o.FullQueues
	to.options.Logger = a.warnings()
	client, err := to.connect(a.ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	defer debug.SetGCPercent(debug.SetGCPercent(300)) // the heap is small, and franz-go allocates every response
	o.Progress = func(done, total int64) { a.out.Progress(ops.Progress{What: "offsets", Done: done, Total: total}) }
	o.Note = func(note string) { a.out.Notef("%s", note) }
	info, err := move.Run(a.ctx, t.MoveSource(), client, o)
	if err != nil {
		return err
	}
	count := func(n int, noun string) string { return english.Plural(n, noun, "") }
	state := count(int(info.Behind), "offset") + " behind; to finish, stop the program and add --switch"
	if o.Switch {
		state = fmt.Sprintf("switched with %s, %s and %s; start the program on the cluster",
			count(info.Groups, "group"), count(info.Queues, "queue"), count(info.Producers, "named producer"))
	}
	result := struct {
		move.Info
		Switched bool `json:"switched"`
	}{info, o.Switch}
	err = a.out.result(result, "copied %s (%s); verified so far: %s in %s with %s",
		count(int(info.Copied), "record"), formatSize(info.CopiedBytes), count(int(info.Records), "record"),
		count(info.Topics, "topic"), count(info.Partitions, "partition"))
	if err != nil {
		return err
	}
	return a.out.textf("%s", state)
}
