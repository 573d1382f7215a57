package main

import (
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// errListIsFull ends listInAllQueues without an error.
var errListIsFull = errors.New("the list is full")

// listInAllQueues is like list, but runs an operation on one queue for each queue, in the order of their names. If the request names a
// topic, it leaves out the queues that do not read that topic. It continues after a queue with damage.
func listInAllQueues[Request, Result any](
	a *app, dir string, op ops.Op[Request, Result], request func(queue ops.Text) Request, what string,
	each func(queue ops.Text, r Result) error,
) error {
	return a.withTarget(dir, op.Access, func(t *ops.Target) error {
		var queues []ops.Text
		err := ops.GroupNames.Run(a.ctx, t, ops.GroupRequest{Queue: true}, func(queue ops.Text) error {
			queues = append(queues, queue)
			return nil
		})
		if err != nil {
			return err
		}

		var damage, withoutTopic []error
		none := true
		for _, queue := range queues {
			err := op.Run(a.ctx, t, request(queue), func(r Result) error {
				none = false
				return each(queue, r)
			})
			switch {
			case errors.Is(err, errListIsFull):
				return errors.Join(damage...)
			case errors.Is(err, ops.ErrShareGroup):
				a.out.Notef("queue %s is left out: Kafka does not show the jobs of a share group", queue)
			case errors.Is(err, stream.ErrUnknownTopic):
				withoutTopic = append(withoutTopic, err)
			case errors.Is(err, stream.ErrCorrupt):
				damage = append(damage, fmt.Errorf("queue %s: %w", queue, err))
			case err != nil && !errors.Is(err, stream.ErrUnknownGroup): // a queue may have been deleted meanwhile
				return err
			}
		}

		if len(queues) > 0 && len(withoutTopic) == len(queues) {
			return fmt.Errorf("no queue reads that topic: %w", withoutTopic[0])
		}
		if none && len(damage) == 0 && !a.out.json {
			a.out.Notef("no %s", what)
		}
		return errors.Join(damage...)
	})
}
