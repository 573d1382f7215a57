package repair

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/stream"
)

// Delete deletes the state topic and the group of a processor. Its dead letters, late records and caches stay. It can be repeated
// after an error. Errors: stream.ErrGroupNotEmpty; stream.ErrUnknownTopic if there is no such processor.
func Delete(ctx context.Context, c stream.Client, name string) error {
	if err := fault.CheckName(name); err != nil {
		return err
	}
	source := follower.NewSource(c, name, nil, nil)
	group, err := stoppedGroup(ctx, source.Admin, name)
	if err != nil {
		return err
	}
	topic, err := source.Describe(ctx)
	if err == nil {
		err = source.Admin.DeleteTopic(ctx, topic.Name)
	}
	hasOnlyGroup := errors.Is(err, stream.ErrUnknownTopic) && isOfProcessor(group)
	if err != nil && !hasOnlyGroup {
		return err
	}
	if err := source.Admin.DeleteGroup(ctx, name); !errors.Is(err, stream.ErrUnknownGroup) {
		return err
	}
	return nil
}
