package main

import (
	"cmp"
	"errors"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/runnelmq/runnel/internal/tool/ops"
)

// This file has the commands that repair one job. Each says what it does, and fails if it would change nothing.

// jobRepairCommand returns a command that repairs one job, with the flags that all such commands have. outcome is the text that
// reports success.
func jobRepairCommand(a *app, req *ops.RepairRequest, name, outcome, help, example string) *cobra.Command {
	var dryRun bool
	c := dirCommand(name, help, example, func(dir string) error {
		op := ops.RepairJob
		if dryRun {
			op = ops.PlanRepairJob
		}
		return explainRefusal(run(a, dir, op, *req, func(r ops.Repaired) error {
			if r.Jobs > 1 {
				outcome += ", with " + english.Plural(r.Jobs-1, "descendant", "")
			}
			return a.printEffects(r, "job "+cmp.Or(idCell(r.Job.ID), r.Job.Place()), outcome, r.Executed, r.Effects)
		}))
	})
	oneJobFlags(c, &req.OneJob)
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only say what would happen")
	return c
}

// explainRefusal reduces the error of a refused change to its reason. It returns other errors unchanged.
func explainRefusal(err error) error {
	if reason := ops.Reason(err); reason != "" {
		return errors.New(reason)
	}
	return err
}

func (a *app) printEffects(whole any, subject, outcome string, isExecuted bool, effects []string) error {
	if !isExecuted {
		outcome = "unchanged; without --dry-run this happens"
	}
	err := a.out.result(whole, "%s: %s", subject, outcome)
	for _, effect := range effects {
		err = cmp.Or(err, a.out.textf("  %s", effect))
	}
	return err
}

func queuesCancelJob(a *app) *cobra.Command {
	req := &ops.RepairRequest{Action: ops.ActionCancel}
	var withChildren bool
	c := jobRepairCommand(a, req, "cancel-job", "cancelled", `Cancel one job, also with its children or without its undos

It says how many children that reaches, and which undos run. It does not ask, so try --dry-run first.`,
		`runnel queues cancel-job ./data --group orders --id order-17 --with-children --dry-run
runnel queues cancel-job ./data --group orders --id order-17 --skip-undos`)
	c.Flags().BoolVar(&withChildren, "with-children", false, "also cancel its children, their children, and so on")
	c.Flags().BoolVar(&req.SkipsUndo, "skip-undos", false, "drop the undos, and do not run them")
	c.PreRun = func(*cobra.Command, []string) {
		if withChildren {
			req.Action = ops.ActionCancelTree
		}
	}
	return c
}

func queuesRewind(a *app) *cobra.Command {
	req := &ops.RepairRequest{Action: ops.ActionRewind}
	c := jobRepairCommand(a, req, "rewind", "runs again", `Run a workflow again from a step, unless it is in work or finished

That step and all later ones get new tokens, so their effects happen again. --dry-run lists them.
It fails if that would drop children, a received message, an Undo or a step that an Undo precedes.`,
		"runnel queues rewind ./data --group orders --id order-17 --step quote --dry-run")
	fieldFlag(c, &req.Name, "step", "the `name` of the step, or of another call")
	c.Flags().BoolVar(&req.DropsSignals, "drop-signals", false, "also drop the signals that the job has received since, so that it waits for new ones")
	require(c, "step")
	return c
}

func queuesRetryStep(a *app) *cobra.Command {
	req := &ops.RepairRequest{Action: ops.ActionRetryStep}
	return jobRepairCommand(a, req, "retry-step", "tries the step again", `Give new attempts to the step whose failure made a workflow dead

run-now does not call that step again if other calls have followed its failure, as on the goroutines of an errgroup.
No step that has succeeded runs again. --dry-run lists what has run since the failure.`,
		"runnel queues retry-step ./data --group payouts --id payout-17 --dry-run")
}

func queuesEndSleep(a *app) *cobra.Command {
	req := &ops.RepairRequest{Action: ops.ActionEndSleep}
	c := jobRepairCommand(a, req, "end-sleep", "its sleep is over", "End the sleep of a workflow now",
		"runnel queues end-sleep ./data --group orders --id order-17")
	fieldFlag(c, &req.Name, "name", "the sleep's `name`; the default is the one that the job is in")
	return c
}

func queuesSend(a *app) *cobra.Command {
	req := &ops.RepairRequest{Action: ops.ActionSend}
	c := jobRepairCommand(a, req, "send", "the message is in its box", `Put a message into a mailbox of an open or dead job

job.Receive takes it from there. If the box has had the --key within a day, the message is dropped and the command fails.
--dry-run cannot tell that.`,
		`runnel queues send ./data --group chats --id chat-17 --box inbox --value '"hello"'`)
	fieldFlag(c, &req.Name, "box", "the `name` of the box")
	fieldFlag(c, &req.Key, "key", "a `key` by which a repeat is dropped")
	c.Flags().Func("value", "the message, as `JSON`", func(s string) error {
		req.Value = []byte(s)
		return nil
	})
	require(c, "box", "value")
	return c
}

func queuesRemoveSignal(a *app) *cobra.Command {
	req := &ops.RepairRequest{Action: ops.ActionRemoveSignal}
	c := jobRepairCommand(a, req, "remove-signal", "the signal is removed", `Remove a signal from a job, so that it can receive another with that name

It fails if the job has acted on the signal. Then use rewind with --drop-signals.`,
		"runnel queues remove-signal ./data --group orders --id order-17 --name approval")
	fieldFlag(c, &req.Name, "name", "the signal's `name`")
	require(c, "name")
	return c
}

func queuesRemoveMessage(a *app) *cobra.Command {
	req := &ops.RepairRequest{Action: ops.ActionRemoveMessage}
	c := jobRepairCommand(a, req, "remove-message", "the message is removed", `Take an unread message out of a job's mailbox

'runnel queues timeline' lists the unread messages with their numbers.`,
		"runnel queues remove-message ./data --group chats --id chat-17 --box inbox")
	fieldFlag(c, &req.Name, "box", "the `name` of the box")
	c.Flags().Func("number", "the message's `number`; the default is the oldest", func(s string) (err error) {
		req.Message, err = parseNumber[int64](s, 1)
		return err
	})
	require(c, "box")
	return c
}
