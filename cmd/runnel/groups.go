package main

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(groupsCommand) }

func groupsCommand(a *app) *cobra.Command {
	return family("groups", "List, describe, explain, reset and delete consumer groups",
		groupsList(a), groupsDescribe(a), groupsExplain(a, consumerGroups), groupsReset(a, consumerGroups),
		groupsRemoveTopic(a, consumerGroups), groupsDelete(a, consumerGroups))
}

// groupKind is what differs between the commands that consumer groups and queues share.
type groupKind struct {
	queue         bool
	noun, example string
	resetHelp     string // its first paragraphs
	resetExample  string
}

var (
	consumerGroups = groupKind{
		noun: "group", example: "billing",
		resetHelp: `Move the committed offsets of a group without members

--shift-by counts records, not offsets, so 1 skips the record that 'runnel consume --from-group' prints first.
If the group also reads aborted records, as Kafka's clients do, give both commands --isolation-level read_uncommitted.
A closed directory may still list Kafka clients and static members of its last run. --execute removes them.`,
		resetExample: `runnel groups reset ./data --group billing --all-topics --to-earliest --execute
runnel groups reset ./data --group billing --topic orders:3 --shift-by 1 --execute   # skip one record
runnel groups reset ./data --group billing --topic orders --by-duration 2h`,
	}
	workQueues = groupKind{
		queue: true, noun: "queue", example: "mail",
		resetHelp: `Move the position of a queue that is not open

All jobs before the new offset are finished, even scheduled and dead ones. All others are new, even finished ones.
To skip single jobs, use 'runnel queues cancel'.`,
		resetExample: `runnel queues reset ./data --group mail --topic orders --by-duration 2h
runnel queues reset ./data --group mail --all-topics --to-latest --execute   # drop the backlog`,
	}
)

// flag adds --group.
func (k groupKind) flag(c *cobra.Command, name *ops.Text, required bool) {
	if required {
		nameFlag(c, name, "group", "the "+k.noun+"'s `name` (required)")
		require(c, "group")
	} else {
		nameFlag(c, name, "group", "only the "+k.noun+" with this `name`")
	}
	k.complete(c, "group")
}

func (k groupKind) complete(c *cobra.Command, flag string) {
	completeFlag(c, flag, ops.GroupNames, ops.GroupRequest{Queue: k.queue}, func(name ops.Text) string {
		return string(name)
	})
}

func groupsList(a *app) *cobra.Command {
	var req ops.GroupRequest
	c := dirCommand("list", "List consumer groups, with their lag and the age of the oldest record in it",
		"runnel groups ./data",
		func(dir string) error {
			table := a.out.table("GROUP", "STATE", "MEMBERS", "LAG", "OLDEST", "LAG-SIZE")
			return list(a, dir, ops.DescribeGroups, req, "consumer groups", func(g ops.Group) error {
				return table.row(g, g.Group, g.State, len(g.Members), g.Lag, notation.FormatAge(g.LagMillis), optional(g.LagBytes, formatSize))
			})
		})
	consumerGroups.flag(c, &req.Group, false)
	return c
}

func groupsDescribe(a *app) *cobra.Command {
	var req ops.GroupRequest
	var members bool
	c := dirCommand("describe", `Show committed offsets and lag by partition

It covers all partitions of the topics in which the group has a member or a committed offset.
For a stopped group it also covers the topics with records that the group last subscribed to.
Without an offset, lag counts from the log start. Markers of transactions and the gaps of compaction do not count.
In a topic with more than 10000 partitions, those that were never written to are left out.`,
		`runnel groups describe ./data --group billing
runnel groups describe ./data --group billing --members`,
		func(dir string) error {
			if members {
				return list(a, dir, ops.DescribeGroups, req, "consumer groups", a.memberRows())
			}
			return list(a, dir, ops.DescribeGroups, req, "consumer groups", a.lagRows())
		})
	consumerGroups.flag(c, &req.Group, false)
	c.Flags().Bool("all-groups", false, "all groups, which is the default")
	c.Flags().BoolVar(&members, "members", false, "show the members instead")
	c.MarkFlagsMutuallyExclusive("group", "all-groups")
	return c
}

func (a *app) lagRows() func(ops.Group) error {
	type row struct {
		Group ops.Text `json:"group"`
		ops.GroupPartition
	}
	table := a.out.table("GROUP", "TOPIC", "PARTITION", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG", "OLDEST", "CONSUMER-ID", "LAG-SIZE")
	return func(g ops.Group) (err error) {
		if len(g.Partitions) == 0 {
			a.out.Notef("%s has no assigned partitions and no committed offsets", notation.Escape(string(g.Group)))
		}
		for _, p := range g.Partitions {
			err = table.row(row{g.Group, p},
				g.Group, p.Topic, p.Partition, p.Committed, p.End, p.Lag, notation.FormatAge(p.LagMillis), p.Member,
				optional(p.LagBytes, formatSize))
		}
		return err
	}
}

func (a *app) memberRows() func(ops.Group) error {
	type row struct {
		Group ops.Text `json:"group"`
		ops.Member
	}
	table := a.out.table("GROUP", "PARTITIONS", "INSTANCE-ID", "CLIENT-ID", "HOST", "CONSUMER-ID")
	return func(g ops.Group) (err error) {
		if len(g.Members) == 0 {
			a.out.Notef("%s has no members", notation.Escape(string(g.Group)))
		}
		for _, m := range g.Members {
			err = table.row(row{g.Group, m}, g.Group, m.Partitions, m.InstanceID, m.ClientID, m.Host, m.ID)
		}
		return err
	}
}

func groupsExplain(a *app, k groupKind) *cobra.Command {
	req := ops.GroupRequest{Queue: k.queue}
	c := dirCommand("explain", "Say for each partition why its records are or are not being delivered",
		fmt.Sprintf("runnel %ss explain ./data --group %s", k.noun, k.example),
		func(dir string) error {
			return list(a, dir, ops.ExplainGroups, req, k.noun+"s with partitions", func(x ops.Explanation) error {
				return a.out.result(x, "%s %s-%d: %s", x.Group, x.Topic, x.Partition, x.Text)
			})
		})
	k.flag(c, &req.Group, false)
	return c
}

func groupsDelete(a *app, k groupKind) *cobra.Command {
	req := ops.GroupRequest{Queue: k.queue}
	var dryRun bool
	c := dirCommand("delete", "Delete a "+k.noun+" that is not in use, and forget which records it has finished",
		fmt.Sprintf("runnel %ss delete ./data --group %s", k.noun, k.example),
		func(dir string) error {
			op := ops.DeleteGroup
			if dryRun {
				op = ops.PlanDeleteGroup
			}
			return run(a, dir, op, req, func(r ops.GroupChanged) error {
				return a.out.result(r, "%s %s %s", k.noun, r.Group, r.Action)
			})
		})
	k.flag(c, &req.Group, true)
	dryRunFlag(c, &dryRun)
	return c
}

func groupsRemoveTopic(a *app, k groupKind) *cobra.Command {
	req := ops.RemoveTopicRequest{Queue: k.queue}
	var dryRun bool
	c := dirCommand("remove-topic", "Make a "+k.noun+" forget a topic that it no longer reads",
		fmt.Sprintf("runnel %ss remove-topic ./data --group %s --topic orders", k.noun, k.example),
		func(dir string) error {
			op, outcome := ops.RemoveTopic, "no longer has the topic "+req.Topic
			if dryRun {
				op, outcome = ops.PlanRemoveTopic, "unchanged"
			}
			return run(a, dir, op, req, func(r ops.TopicRemoved) error {
				return a.out.result(r, "%s %s %s", k.noun, r.Group, outcome)
			})
		})
	c.Aliases = []string{"delete-offsets"}
	k.flag(c, &req.Group, true)
	topicFlag(c, &req.Topic)
	dryRunFlag(c, &dryRun)
	return c
}

func groupsReset(a *app, k groupKind) *cobra.Command {
	req := ops.ResetRequest{Topics: map[string][]int32{}, Queue: k.queue}
	var execute, earliest, latest bool
	c := dirCommand("reset", k.resetHelp+`

Without --execute it only shows the new offsets. A position outside a log becomes its start or end.
--all-topics covers all partitions of those topics, but with --shift-by only the offsets that exist.
In a topic with more than 100000 partitions, those that were never written to move only if --topic has their numbers.
A reset that would move nothing fails.`,
		k.resetExample,
		func(dir string) error {
			if earliest {
				req.Offset = new(int64(0))
			} else if latest {
				req.Offset = new(int64(math.MaxInt64))
			}
			return a.resetOffsets(dir, req, execute)
		})
	c.Aliases = []string{"reset-offsets"}
	k.flag(c, &req.Group, true)
	f := c.Flags()
	f.Func("topic", "a `topic`, or topic:0,1 for some of its partitions; may be repeated", func(s string) error {
		return addPartitions(req.Topics, s)
	})
	completeTopics(c)
	f.Bool("all-topics", false, "all topics in which the "+k.noun+" has offsets")
	f.BoolVar(&earliest, "to-earliest", false, "to the log start")
	f.BoolVar(&latest, "to-latest", false, "to the log end")
	numberFlag(c, &req.Offset, "to-offset", 0, "to this `offset`")
	numberFlag(c, &req.Shift, "shift-by", math.MinInt64, "by `n` records; backwards if it is negative")
	if !k.queue { // a queue sees only committed records
		isolationFlag(c, &req.Committed, "count")
	}
	f.Func("to-datetime", "to the first record at or after this `time`; UTC unless it has a zone", func(s string) error {
		ms, err := notation.ParseTime(s)
		req.Time = &ms
		return err
	})
	f.Func("by-duration", "to the first record of the last `duration`, like 2h or PT2H", func(s string) error {
		ms, err := notation.ParseDuration(s)
		req.Time = new(max(0, a.now().UnixMilli()-ms))
		return err
	})
	f.BoolVar(&execute, "execute", false, "change the offsets")
	f.Bool("dry-run", false, "only show them, which is the default")
	c.MarkFlagsMutuallyExclusive("execute", "dry-run")
	for _, oneOf := range [][]string{
		{"topic", "all-topics"}, {"to-earliest", "to-latest", "to-offset", "shift-by", "to-datetime", "by-duration"},
	} {
		c.MarkFlagsOneRequired(oneOf...)
		c.MarkFlagsMutuallyExclusive(oneOf...)
	}
	return c
}

func (a *app) resetOffsets(dir string, req ops.ResetRequest, execute bool) error {
	op := ops.PlanReset
	if execute {
		op = ops.ResetOffsets
	}
	table := a.out.table("GROUP", "TOPIC", "PARTITION", "OLD-OFFSET", "NEW-OFFSET")
	err := run(a, dir, op, req, func(r ops.OffsetReset) error { return table.row(r, r.Group, r.Topic, r.Partition, r.Old, r.New) })
	if err == nil && !execute {
		a.out.Notef("nothing was changed; add --execute")
	}
	return err
}

// addPartitions parses "topic" or "topic:0,1".
func addPartitions(topics map[string][]int32, s string) error {
	topic, numbers, some := strings.Cut(s, ":")
	if had, ok := topics[topic]; ok && (had == nil || !some) {
		return errors.New("the topic is given twice")
	}
	if !some {
		topics[topic] = nil
		return nil
	}
	for number := range strings.SplitSeq(numbers, ",") {
		n, err := parseNumber(number, int32(0))
		if err != nil {
			return fmt.Errorf("partition %q: %w", number, err)
		}
		topics[topic] = append(topics[topic], n)
	}
	return nil
}
