package main

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

func init() { register(topicsCommand) }

func topicsCommand(a *app) *cobra.Command {
	return family("topics", "List, describe, create, alter, compact and delete topics",
		topicsList(a), topicsDescribe(a), topicsCreate(a), topicsAlter(a), topicsCompact(a), topicsErase(a), topicsDelete(a))
}

func topicsList(a *app) *cobra.Command {
	var req ops.TopicsRequest
	c := dirCommand("list", "List topics, with the settings that differ from the defaults",
		"runnel topics ./data",
		func(dir string) error {
			table := a.out.table("TOPIC", "PARTITIONS", "CONFIG")
			return list(a, dir, ops.ListTopics, req, "topics", func(t ops.Topic) error {
				config := settings(t.Config).String()
				if t.Config == nil {
					config = "?"
				}
				return table.row(t, t.Topic, t.Partitions, config)
			})
		})
	topicsFlag(c, &req.Topics)
	return c
}

func topicsDescribe(a *app) *cobra.Command {
	var req ops.TopicsRequest
	c := dirCommand("describe", `Show each partition's offsets, size and state

The state is what is known without reading the records. 'runnel verify' reads them.
A partition that is not ok makes the command fail. Without --topic, so does a failed metadata store.`,
		"runnel topics describe ./data --topic orders",
		func(dir string) error {
			table := a.out.table("TOPIC", "PARTITION", "LOG-START-OFFSET", "LOG-END-OFFSET", "SIZE", "STATE")
			return list(a, dir, ops.DescribeTopics, req, "topics", func(p ops.Partition) error {
				state := strings.TrimSuffix(p.State+": "+p.Error, ": ")
				return table.row(p, p.Topic, p.Partition, p.Start, p.End, optional(p.Bytes, formatSize), state)
			})
		})
	topicsFlag(c, &req.Topics)
	return c
}

func topicsCreate(a *app) *cobra.Command {
	req := ops.TopicChange{Config: settings{}}
	var ifNotExists bool
	c := dirCommand("create", "Create a topic, and the data directory if it is missing",
		`runnel topics create ./data --topic orders --partitions 4
runnel topics create ./data --topic prices --config cleanup.policy=compact --if-not-exists`,
		func(dir string) error {
			// Check first, so that a mistake creates no directory.
			config := stream.TopicConfig{Partitions: req.Partitions, Config: req.Config}
			if err := errors.Join(kafka.CheckTopicName(req.Topic), config.Validate()); err != nil {
				return err
			}
			isNew := ops.CheckDir(dir, ops.ReadAll) != nil
			err := a.changeTopic(dir, ops.CreateTopic, req, ifNotExists, stream.ErrTopicExists)
			if isNew && err == nil { // "topics create a b" may have been meant as two topics
				a.out.Notef("%s is a new data directory", dir)
			}
			return err
		})
	topicFlag(c, &req.Topic)
	partitionsFlag(c, &req, "the `number` of partitions (default 1)")
	replicationFlag(c)
	settingsFlags(c, req.Config)
	c.Flags().BoolVar(&ifNotExists, "if-not-exists", false, "do nothing if the topic exists")
	return c
}

func topicsAlter(a *app) *cobra.Command {
	req := ops.TopicChange{Config: settings{}}
	var ifExists, dryRun bool
	c := dirCommand("alter", `Change a topic's settings, or add partitions

It says how many records, open jobs and dead letters a shorter retention, compaction or --delete-finished
removes, and what each group and queue loses. For compaction it examines at most a million records or 1 GiB.
With --json, the field removes has the sums.`,
		`runnel topics alter ./data --topic orders --config retention.ms=86400000
runnel topics alter ./data --topic orders --partitions 8 --delete-config retention.ms`,
		func(dir string) error {
			op := ops.AlterTopic
			if dryRun {
				op = ops.PlanAlterTopic
			}
			return a.changeTopic(dir, op, req, ifExists, stream.ErrUnknownTopic)
		})
	topicFlag(c, &req.Topic)
	partitionsFlag(c, &req, "the new `number` of partitions; keys may move to other partitions")
	settingsFlags(c, req.Config)
	namesFlag(c, &req.DeleteConfig, "delete-config", "`names` of settings that return to their defaults")
	c.Flags().BoolVar(&ifExists, "if-exists", false, "do nothing if the topic does not exist")
	dryRunFlag(c, &dryRun)
	c.MarkFlagsOneRequired("partitions", "config", "delete-config", "delete-finished")
	return c
}

func topicsDelete(a *app) *cobra.Command {
	var req ops.TopicChange
	var ifExists, dryRun bool
	c := dirCommand("delete", `Delete a topic, with its records and committed offsets

It does not ask, and cannot be undone. It says what each group and queue loses.`,
		"runnel topics delete ./data --topic orders",
		func(dir string) error {
			op := ops.DeleteTopic
			if dryRun {
				op = ops.PlanDeleteTopic
			}
			return a.changeTopic(dir, op, req, ifExists, stream.ErrUnknownTopic)
		})
	topicFlag(c, &req.Topic)
	c.Flags().BoolVar(&ifExists, "if-exists", false, "do nothing if the topic does not exist")
	dryRunFlag(c, &dryRun)
	return c
}

// changeTopic runs op. If tolerate is set and op fails with the error harmless, it reports the topic as unchanged and succeeds.
func (a *app) changeTopic(
	dir string, op ops.Op[ops.TopicChange, ops.TopicChanged], req ops.TopicChange, tolerate bool, harmless error,
) error {
	show := func(r ops.TopicChanged) error { return a.out.result(r, "topic %s %s", r.Topic, r.Action) }
	return a.withTarget(dir, op.Access, func(t *ops.Target) error {
		err := op.Run(a.ctx, t, req, show)
		if tolerate && errors.Is(err, harmless) {
			return show(ops.TopicChanged{Topic: req.Topic, Action: "unchanged"})
		}
		return err
	})
}

// settingsFlags adds the flags that fill config.
func settingsFlags(c *cobra.Command, config settings) {
	c.Flags().Var(config, "config", "a setting, by Kafka's name; may be repeated")
	c.Flags().BoolFunc("delete-finished", "remove the records that all queues and groups have finished",
		func(value string) error {
			on, err := strconv.ParseBool(value)
			config[broker.DeleteFinished] = strconv.FormatBool(on)
			return err
		})
}

func partitionsFlag(c *cobra.Command, req *ops.TopicChange, usage string) {
	c.Flags().Func("partitions", usage, func(s string) error {
		n, err := parseNumber(s, int32(1))
		req.Partitions = int(n)
		return err
	})
}

// topicFlag adds a required --topic.
func topicFlag(c *cobra.Command, topic *string) {
	nameFlag(c, topic, "topic", "the topic's `name` (required)")
	require(c, "topic")
	completeTopics(c)
}

// topicsFlag adds a --topic that selects topics.
func topicsFlag(c *cobra.Command, topics *[]string) {
	namesFlag(c, topics, "topic", "only the topics with these `names`")
	completeTopics(c)
}

// settings is a flag that collects name=value pairs. A value may have commas.
type settings map[string]string

func (s settings) Type() string { return "name=value" }

func (s settings) Set(text string) error {
	name, value, ok := strings.Cut(text, "=")
	if !ok {
		return errors.New("want name=value")
	}
	s[name] = withoutUnit(name, value)
	return nil
}

func (s settings) String() string {
	if len(s) == 0 {
		return ""
	}
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(s)) {
		pairs = append(pairs, name+"="+s[name])
	}
	return strings.Join(pairs, " ")
}
