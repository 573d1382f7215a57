package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/tests/upgrade"
)

const shortPause = 20 * time.Millisecond

type task = job.Job[string]

func (s *Service) handleKinds() {
	for name, handler := range map[string]func(context.Context, *task) error{
		"echo": s.echo, "order": s.order, "chain": s.chain, "fragile": s.fragile, "parent": s.parent, "poll": s.poll,
		"blocker": s.blocker, "card": s.card, "large": s.large, "lookup": s.lookup, "relay": s.relay,
	} {
		job.Kind[string]{Name: name}.Handle(s.queue, handler)
	}
	job.Kind[string]{Name: "stubborn", MaxAttempts: stubbornAttempts}.Handle(s.queue, s.stubborn)
}

// record needs one short write, so the lines of several processes do not mix.
func (s *Service) record(j *task, name string) error {
	_, args, err := outbox.New(nil, outbox.Config{}).OnceStatement(j.Delivery)
	if err != nil {
		return err
	}
	file, err := os.OpenFile(s.config.Effects, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	effect := upgrade.Effect{ID: j.ID, Args: j.Args, Step: name, Version: version, OnceKey: args[0].(string)}
	return errors.Join(json.NewEncoder(file).Encode(effect), file.Close())
}

// effect is a step that returns the value, or what an earlier attempt has saved.
func (s *Service) effect(ctx context.Context, j *task, name, value string) (string, error) {
	return step(ctx, name, func(context.Context) (string, error) { return value, s.record(j, name) })
}

// unlessRepaired returns the failure until the job has the signal "repaired". Await would remember that there was none.
func unlessRepaired(j *task, failure error) error {
	if _, isRepaired, err := j.Saved(stream.SignalPrefix + "repaired"); isRepaired || err != nil {
		return err
	}
	return failure
}

func (s *Service) echo(ctx context.Context, j *task) error {
	value, err := s.effect(ctx, j, "echo", j.Args)
	if err != nil {
		return err
	}
	return j.Finish(ctx, value)
}

// order saves HTML, which the two versions encode differently, and waits for the signal "go".
func (s *Service) order(ctx context.Context, j *task) error {
	reserved, err := s.effect(ctx, j, "reserve", "<b>"+j.Args+"</b>")
	if err != nil {
		return err
	}
	if err := job.Sleep(ctx, "pack", shortPause); err != nil {
		return err
	}
	payment, err := job.Await[string](ctx, "go", time.Hour)
	if err != nil {
		return err
	}
	charged, err := s.effect(ctx, j, "charge", payment)
	if err != nil {
		return err
	}
	return j.Finish(ctx, reserved+" "+charged)
}

// chain is busy for a while without any call from outside.
func (s *Service) chain(ctx context.Context, j *task) (err error) {
	text := j.Args
	for i := range upgrade.ChainSteps {
		if text, err = s.effect(ctx, j, strconv.Itoa(i), text+"."); err != nil {
			return err
		}
		if err := job.Sleep(ctx, strconv.Itoa(i), 5*shortPause); err != nil {
			return err
		}
	}
	return j.Finish(ctx, text)
}

// fragile dies until it is repaired.
func (s *Service) fragile(ctx context.Context, j *task) error {
	if err := unlessRepaired(j, stream.Reject(errors.New("broken"))); err != nil {
		return err
	}
	return s.echo(ctx, j)
}

// blocker keeps the slot of its key until it is repaired.
func (s *Service) blocker(ctx context.Context, j *task) error {
	if err := unlessRepaired(j, stream.Snooze(time.Hour)); err != nil {
		return err
	}
	return s.echo(ctx, j)
}

// stubborn fails until it is repaired.
func (s *Service) stubborn(ctx context.Context, j *task) error {
	failure := errors.New("not yet")
	if j.Attempt == upgrade.StubbornPause {
		failure = stream.RetryAfter(time.Hour, failure)
	}
	if err := unlessRepaired(j, failure); err != nil {
		return err
	}
	return s.echo(ctx, j)
}

// card has a step that fails for good until the job is repaired.
func (s *Service) card(ctx context.Context, j *task) error {
	paid, err := step(ctx, "card", func(context.Context) (string, error) {
		if err := s.record(j, "card"); err != nil {
			return "", err
		}
		return j.Args, unlessRepaired(j, stream.Reject(errors.New("declined")))
	})
	if err != nil {
		return err
	}
	return j.Finish(ctx, paid)
}

// parent has the children ID/echo and ID/fragile, and dies if one does.
func (s *Service) parent(ctx context.Context, j *task) error {
	var children []stream.Record
	for _, kind := range []string{"echo", "fragile"} {
		child, err := s.recordOf(upgrade.Order{Kind: kind, ID: j.ID + "/" + kind, Args: kind})
		if err != nil {
			return err
		}
		children = append(children, child)
	}
	outcomes, err := job.All[string](ctx, "children", children...)
	if err != nil {
		return err
	}

	results := []string{j.Args}
	for _, outcome := range outcomes {
		if outcome.Err != nil {
			return stream.Reject(outcome.Err)
		}
		results = append(results, outcome.Result)
	}
	return j.Finish(ctx, strings.Join(results, " "))
}

// poll has the rounds "i", "ii" and "iii". The second waits for the signal "go".
func (s *Service) poll(ctx context.Context, j *task) error {
	if _, err := s.effect(ctx, j, "poll", ""); err != nil {
		return err
	}
	switch j.Args {
	case "ii":
		if _, err := job.Await[string](ctx, "go", 0); err != nil {
			return err
		}
	case "iii":
		return j.Finish(ctx, j.Args)
	}
	next, err := s.recordOf(upgrade.Order{Kind: "poll", ID: j.ID, Args: j.Args + "i"})
	if err != nil {
		return err
	}
	return j.Finish(ctx, j.Args, next)
}

// large saves 1 MiB of JSON, and waits for the signal "go".
func (s *Service) large(ctx context.Context, j *task) error {
	whole := strings.Repeat("x", 1<<20-len(`""`))
	saved, err := s.effect(ctx, j, "fetch", whole)
	if err != nil {
		return err
	}
	if _, err := job.Await[string](ctx, "go", 0); err != nil {
		return err
	}
	return j.Finish(ctx, fmt.Sprint("whole: ", saved == whole))
}

// lookup saves a stream.Job, and waits for the signal "go".
func (s *Service) lookup(ctx context.Context, j *task) error {
	found, err := step(ctx, "get", func(ctx context.Context) (stream.Job, error) { return s.jobs.Get(ctx, j.ID) })
	if err != nil {
		return err
	}
	if _, err := job.Await[string](ctx, "go", 0); err != nil {
		return err
	}
	return j.Finish(ctx, found.ID)
}

// relay saves the ticket of a job that it enqueues, and waits for the signal "go".
func (s *Service) relay(ctx context.Context, j *task) error {
	ticket, err := step(ctx, "enqueue", func(ctx context.Context) (job.Ticket, error) {
		return job.Kind[string]{Name: "echo"}.Enqueue(ctx, s.queue, j.Args)
	})
	if err != nil {
		return err
	}
	if _, err := job.Await[string](ctx, "go", 0); err != nil {
		return err
	}
	ticket.Queue = s.queue
	result, err := job.Result[string](ctx, ticket)
	if err != nil {
		return err
	}
	return j.Finish(ctx, result)
}
