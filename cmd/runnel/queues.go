package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

func init() { register(queuesCommand) }

func queuesCommand(a *app) *cobra.Command {
	return a.acceptServers(family("queues", "List, explain, pause and reset queues; find, show and change their jobs",
		queuesList(a), queuesDescribe(a), groupsExplain(a, workQueues), queuesJobs(a), queuesHistory(a), queuesFind(a),
		queuesTimeline(a), queuesShow(a), queuesCancel(a), queuesCancelJob(a), queuesRunNow(a), queuesReschedule(a), queuesRetryStep(a),
		queuesRewind(a), queuesErase(a),
		queuesEndSleep(a), queuesSignal(a), queuesSend(a), queuesRemoveSignal(a), queuesRemoveMessage(a),
		queuesPause(a), queuesResume(a), groupsReset(a, workQueues),
		groupsRemoveTopic(a, workQueues), groupsDelete(a, workQueues)))
}

func queuesList(a *app) *cobra.Command {
	var req ops.GroupRequest
	c := dirCommand("list", `List queues, and count the jobs that they have not finished

OPEN counts the jobs that are neither finished nor dead.
OPENED-BY counts the programs' queues and Kafka clients that have the queue open. In JSON, that number is "open".
A record that the queue has not read yet counts as ready. 'runnel queues jobs' reads all first.
Of a share group on Kafka, all unfinished jobs count as ready.`,
		"runnel queues ./data",
		func(dir string) error {
			table := a.out.table("QUEUE", "OPEN", "PAUSED", "READY", "SCHEDULED", "HELD", "IN-WORK", "OVERRUNNING",
				"RETRYING", "DEAD", "OLDEST", "TOPICS", "OPENED-BY")
			return list(a, dir, ops.ListQueues, req, "queues", func(q ops.Queue) error {
				if q.IsShareGroup {
					return table.row(jsonShareGroup{Queue: q}, q.Group, q.OpenJobs(), "", q.Ready, "", "", "", "", "", "",
						notation.FormatAge(q.OldestMillis), strings.Join(q.Topics, ","), q.Open)
				}
				return table.row(q, q.Group, q.OpenJobs(), yesOrNo(q.Paused), q.Ready, q.Scheduled, q.Held, q.InWork,
					q.Overrunning, q.Waiting, q.Dead, notation.FormatAge(q.OldestMillis), strings.Join(q.Topics, ","), q.Open)
			})
		})
	workQueues.flag(c, &req.Group, false)
	return c
}

// jsonShareGroup is a queue whose unknown figures are null.
type jsonShareGroup struct {
	ops.Queue
	InWork      *int64 `json:"in_work"`
	Waiting     *int64 `json:"waiting"`
	Dead        *int64 `json:"dead"`
	Scheduled   *int64 `json:"scheduled"`
	Held        *int64 `json:"held"`
	Overrunning *int64 `json:"overrunning"`
}

func yesOrNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func queuesDescribe(a *app) *cobra.Command {
	var req ops.GroupRequest
	c := dirCommand("describe", "Show the state of queues, their workers, and the settings that are stored with their names",
		"runnel queues describe ./data --group mail",
		func(dir string) error { return list(a, dir, ops.ListQueues, req, "queues", a.printQueue) })
	workQueues.flag(c, &req.Group, false)
	return c
}

func (a *app) printShareGroup(q ops.Queue) error {
	err := a.out.result(jsonShareGroup{Queue: q}, "queue %s, a share group", q.Group)
	line := func(name string, value any) { err = cmp.Or(err, a.printFact(name, value)) }
	line("topics", strings.Join(q.Topics, ","))
	line("opened by", q.Open)
	line("open", q.OpenJobs())
	line("oldest", notation.FormatAge(q.OldestMillis))
	for _, s := range meta.QueueSettings {
		if s.NotOnCluster == "" && (s.IsTopic || s.Number(q.Settings) > 0) {
			line(s.Name, s.Text(q.Settings))
		}
	}
	return err
}

func (a *app) printFact(name string, value any) error {
	return a.out.textf("  %-12s %s", name, cmp.Or(fmt.Sprint(value), "-"))
}

// describeClient names a worker or a Kafka client. A keeper on Kafka knows no hosts.
func describeClient(c ops.QueueClient) string {
	text := string(c.ClientID)
	if c.Host != "" {
		text += " at " + string(c.Host)
	}
	text = fmt.Sprintf("%s, member %s, %d in work", text, c.ID, c.InWork)
	if len(c.Kinds) > 0 {
		text += ", kinds " + listKinds(c.Kinds)
	}
	return text
}

// listKinds joins kinds with commas, each in the form that --kind reads.
func listKinds(kinds []ops.Text) string {
	var list []byte
	for i, kind := range kinds {
		if i > 0 {
			list = append(list, ',')
		}
		list = appendField(list, []byte(kind), ",")
	}
	return string(list)
}

func (a *app) printQueue(q ops.Queue) error {
	if q.IsShareGroup {
		return a.printShareGroup(q)
	}
	err := a.out.result(q, "queue %s", q.Group)
	line := func(name string, value any) { err = cmp.Or(err, a.printFact(name, value)) }
	line("topics", strings.Join(q.Topics, ","))
	line("opened by", q.Open)
	member := "Kafka client"
	if q.Keeper != nil {
		line("keeper", q.Keeper)
		member = "worker"
	}
	if len(q.OwnKinds) > 0 {
		line("own kinds", listKinds(q.OwnKinds))
	}
	for _, c := range q.Clients {
		line(member, describeClient(c))
	}
	line("paused", yesOrNo(q.Paused))
	line("open", q.OpenJobs())
	line("ready", q.Ready)
	line("scheduled", q.Scheduled)
	line("next due", optional(q.NextDue, formatMillis))
	line("held", q.Held)
	line("in work", q.InWork)
	line("overrunning", q.Overrunning)
	line("retrying", q.Waiting)
	line("dead", q.Dead)
	line("oldest", notation.FormatAge(q.OldestMillis))

	for _, s := range meta.QueueSettings {
		if s.IsTopic || s.Number(q.Settings) > 0 {
			line(s.Name, s.Text(q.Settings))
		} else {
			line(s.Name, s.Zero)
		}
	}
	return err
}
