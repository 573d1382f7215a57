package job

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// roomBackoff is the pause between two tries to store something on a full disk, or in a failed partition.
var roomBackoff = kafka.Backoff{First: 10 * time.Millisecond, Longest: 2 * time.Second}

// noRoomDelay is how long a job waits after its attempt has timed out in that wait. The next attempt repeats the work, so it should not
// come soon.
const noRoomDelay = 5 * time.Minute

var errNoRoom = errors.New("the attempt has ended while it waited for room or for a partition")

// whenThereIsRoom repeats store while the disk is full, or a partition has failed. The work has been done, and another attempt would do
// it again. Other jobs run meanwhile, since finishing them is what frees space.
func (a *attempt) whenThereIsRoom(store func() error) error {
	mustWait := func(err error) bool {
		// The queue's last transaction cannot end while the disk has no room for its markers.
		lacksRoom := errors.Is(err, stream.ErrDiskFull) || errors.Is(err, kafka.ErrConcurrentTxns)
		return (lacksRoom || errors.Is(err, stream.ErrPartitionFailed)) && !errors.Is(err, stream.ErrOutcomeUnknown)
	}
	err := store()
	if !mustWait(err) {
		return err
	}

	a.queue.logger.Warn("job waits for room on a full disk, or for a failed partition", a.logAttrs("error", err)...)
	defer client.StandAside(a.ctx)()
	for tries := 1; mustWait(err); tries++ {
		if !chans.Sleep(a.ctx, roomBackoff.After(tries)) {
			return fmt.Errorf("%w: %w", errNoRoom, err)
		}
		err = store()
	}
	return err
}
