package main

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

func init() { register(importCommand) }

type importOptions struct {
	topics     []string
	as         string
	partitions int
}

func importCommand(a *app) *cobra.Command {
	var o importOptions
	c := &cobra.Command{
		Use: "import DIR SOURCE...", Short: "Import partition directories copied from a Kafka broker",
		Long: `Import partition directories copied from a Kafka broker

SOURCE is a partition's directory, or one that holds them, such as the broker's log.dirs. It is only read.
Name several to combine disks or brokers, with one replica of each partition.
DIR is created if it is missing, must not be open in a program, and needs as much space as the segments.
Each topic is imported whole or not at all. The command stops at the first that fails, and imports none if one exists.

Offsets, timestamps, keys, values, headers and compression stay, also of records that were not replicated yet.
The file log-start-offset-checkpoint gives the log start, or else the first segment does. Leader epochs become 0, and
producer ids may change. Settings, committed offsets, internal topics and tiered storage are not imported, so the topics
have no retention and no compaction. A half-written last batch is left out (TORN). Gaps from compaction stay (GAPS).
A transaction without a marker is aborted, even if another partition has its commit marker (OPEN-TXNS).

It refuses the message formats from before Kafka 0.11: remove those segments from the copy. It refuses damage before
the last batch: copy another replica. It refuses overlapping segments and an index without its segment: copy again.
You may leave out a log's oldest or newest segments, but none in between: that looks like a gap from compaction, and
loses the markers of transactions in it. The new files are no more widely readable than their sources.`,
		Example: `  runnel import ./data ./kafka-logs
  runnel import ./data ./copy/orders-0 ./copy/orders-7 --as orders-prod --partitions 12`,
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs),
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) < 2 {
				return usageError(c, "name the data directory, and then at least one source")
			}
			return a.importTopics(args, o)
		},
	}
	namesFlag(c, &o.topics, "topic", "import only these `topics`")
	nameFlag(c, &o.as, "as", "give the topic this `name`")
	c.Flags().IntVar(&o.partitions, "partitions", 0, "`number` of partitions (default: up to the last one found)")
	return c
}

func (a *app) importTopics(paths []string, o importOptions) error {
	if err := ops.CheckDir(paths[0], ops.Create); err != nil {
		return err
	}
	for i, name := range paths {
		abs, err := filepath.Abs(name)
		if err != nil {
			return err
		}
		paths[i] = vfs.NameOf(abs)
	}
	disk := vfs.NewDisk()
	defer disk.Close()
	sources, err := offline.FindSources(disk, paths[1:])
	if err == nil {
		sources, err = o.choose(sources)
	}
	if err != nil {
		return err
	}
	table := a.out.table("TOPIC", "PARTITION", "LOG-START-OFFSET", "LOG-END-OFFSET",
		"RECORDS", "GAPS", "OPEN-TXNS", "TORN")
	err = offline.Import(a.ctx, offline.ImportOptions{
		FS: disk, Dir: paths[0], From: disk, Progress: a.bytesRead(),
		Report: func(p offline.Imported) { // an error ends a.ctx
			_ = table.row(p, p.Topic, p.Partition, p.Start, p.End, p.Records, p.Gaps, p.OpenTxns, formatSize(p.TornBytes))
		},
	}, sources)
	switch {
	case errors.Is(err, stream.ErrLocked):
		return fmt.Errorf("stop the program before an import: %w", err)
	case errors.Is(err, stream.ErrTopicExists):
		return fmt.Errorf("%w; choose others with --topic, or a new name with --as", err)
	}
	return err
}

func (o importOptions) choose(all []*offline.Source) ([]*offline.Source, error) {
	for _, name := range o.topics {
		if !slices.ContainsFunc(all, func(s *offline.Source) bool { return s.Topic == name }) {
			return nil, fmt.Errorf("the sources have no partition of %q", name)
		}
	}
	all = slices.DeleteFunc(all, func(s *offline.Source) bool {
		return len(o.topics) > 0 && !slices.Contains(o.topics, s.Topic)
	})
	if len(all) > 1 && (o.as != "" || o.partitions != 0) {
		return nil, fmt.Errorf("--as and --partitions need one topic, and there are %d: choose one with --topic", len(all))
	}
	all[0].Topic, all[0].Partitions = cmp.Or(o.as, all[0].Topic), cmp.Or(o.partitions, all[0].Partitions)
	return all, nil
}
