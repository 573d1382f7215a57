package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/tool/notation"
	"github.com/runnelmq/runnel/internal/tool/ops"
)

func queuesTimeline(a *app) *cobra.Command {
	var req ops.OneJob
	c := dirCommand("timeline", `Say what a job waits for, and list what has happened to it

It begins with one sentence, which follows the wait to a failing child or to the job that holds the key. Then come the job's
attempts, steps, signals and messages in the order of time, its parents, the tree of its children, and its undos.
A finished job keeps its timeline for the queue's KeepFinished. --json prints one object, with values of up to 1024 bytes.`,
		`runnel queues timeline ./data --group orders --id order-17
runnel queues timeline ./data --group orders --topic orders --partition 0 --offset 42`,
		func(dir string) error { return run(a, dir, ops.ShowTimeline, req, a.printTimeline) })
	oneJobFlags(c, &req)
	return c
}

// jsonTimeline has the job as the other commands print it, and the sentence as text.
type jsonTimeline struct {
	ops.Timeline
	Job     jsonJob  `json:"job"`
	Summary ops.Text `json:"summary"`
}

func (a *app) printTimeline(t ops.Timeline) error {
	err := a.out.result(jsonTimeline{t, jobToJSON(&t.Job), ops.Text(t.Summary.String())}, "%s", t.Summary)
	if a.out.json {
		return err
	}
	events := a.out.table("TIME", "TOOK", "EVENT", "STATUS", "DETAILS")
	for _, e := range t.Events {
		kind, name, failure := e.Caption()
		var took string
		if e.End > e.Time {
			took = notation.FormatSpan(e.End - e.Time)
		}
		event := strings.TrimSpace(kind + " " + idCell(name))
		err = cmp.Or(err, events.row(nil, timeCell(e.Time), took, event, t.WordFor(&e), eventDetails(&e, failure)))
	}

	relatives := a.out.table("RELATIVE", "STATUS", "ID", "TOPIC", "PARTITION", "OFFSET", "RESULT-OR-ERROR")
	for i, ancestor := range t.Ancestors {
		role := "ancestor"
		if i == len(t.Ancestors)-1 {
			role = "parent"
		}
		err = cmp.Or(err, printBranch(relatives, role, ops.Branch{Job: ancestor}))
	}
	err = cmp.Or(err, printTree(relatives, "", t.Tree))
	for _, undo := range t.Undos {
		err = cmp.Or(err, printBranch(relatives, "undo "+idCell(undo.Name), undo))
	}
	return err
}

func eventDetails(e *ops.Event, failure ops.Text) string {
	var details []string
	if e.Outcome == jobtable.OutcomeUnread {
		details = append(details, fmt.Sprint("number ", e.Message))
	}
	if e.Outcome == jobtable.OutcomeWaiting && e.Until != 0 {
		details = append(details, "until "+formatMillis(e.Until))
	}
	if e.Worker != "" {
		details = append(details, "on "+string(e.Worker))
	}
	if text := cmp.Or(string(failure), valueCell([]byte(e.Value))); text != "" {
		details = append(details, text)
	}
	return strings.Join(details, "; ")
}

func printTree(t *table, indent string, tree ops.Tree) (err error) {
	for _, child := range tree.Children {
		err = cmp.Or(err, printBranch(t, indent+"child "+idCell(child.Name), child), printTree(t, indent+"  ", child.Tree))
	}
	if tree.MoreChildren > 0 {
		err = cmp.Or(err, printBranch(t, fmt.Sprintf("%sand %d more", indent, tree.MoreChildren), ops.Branch{}))
	}
	return err
}

func printBranch(t *table, role string, b ops.Branch) error {
	end := valueCell([]byte(cmp.Or(b.Error, b.Value)))
	if b.Job == nil {
		return t.row(nil, role, b.Word(), "", "", "", "", end)
	}
	return t.row(nil, role, b.Word(), idCell(b.Job.ID), b.Job.Topic, b.Job.Partition, b.Job.Offset, end)
}
