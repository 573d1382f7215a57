// Package election decides which instance owns a state, through the processor's consumer group. Without shards, one Election gives the
// whole processor to one instance (election.go). With shards, a Member follows the plan of package spread, and gives each shard its
// role (member.go, assignor.go).
//
// An election only chooses. The transactional id of the state fences an owner that has been replaced.
package election

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/stream"
)

// sessionTimeout is how long a cluster waits for an owner that has died.
const sessionTimeout = 10 * time.Second

// groupTopics returns the topics to which an instance subscribes.
func groupTopics(h *instance.Host, p *status.Program) []string {
	if len(p.Inputs) == 0 {
		return []string{h.Config.LateTopic()} // which stays empty then, so the group has no lag
	}
	return p.Inputs
}

func groupConfig(h *instance.Host, p *status.Program, assignor stream.Assignor, listener stream.RebalanceListener) stream.ConsumerConfig {
	return stream.ConsumerConfig{
		Group: h.Config.Name, Topics: groupTopics(h, p), Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, ManualCommit: true,
		SessionTimeout: sessionTimeout, Assignors: []stream.Assignor{assignor}, Listener: listener,
	}
}

func explainGroup(h *instance.Host, err error) error {
	if errors.Is(err, stream.ErrInconsistentProtocol) {
		return fmt.Errorf("a queue or a consumer group is named %s too, so the processor needs another Name: %w", h.Config.Name, err)
	}
	return err
}

// stayInGroup polls a member whose partitions are paused, until ctx ends or it fails.
func stayInGroup(ctx context.Context, member stream.Consumer) error {
	for _, err := range member.Records(ctx) {
		if err != nil && !backOff(ctx, err) {
			return err
		}
	}
	return fault.ErrNotOwner
}

// backOff pauses if an error is retriable. It reports whether the caller should retry.
func backOff(ctx context.Context, err error) bool {
	return stream.IsRetriable(err) && chans.Sleep(ctx, instance.RetryBackoff.First)
}
