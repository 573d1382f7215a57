package engine_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Names that have been released since release 1, with their types. Programs depend on them: add, never change.
var (
	_ error = stream.ErrQuarantined

	_ func(*stream.Engine, context.Context) (stream.MetadataLoss, error) = (*stream.Engine).SkipCorruptMetadata

	_ = stream.Events{BatchesCut: func(tp stream.TopicPartition, end, batches, records int64, quarantine string) {}}
	_ = stream.MetadataLoss{
		Damage:       []*stream.CorruptError{},
		Offsets:      []stream.TopicPartition{},
		OlderOffsets: map[string][]stream.TopicPartition{},
		Checkpoints:  []stream.TopicPartition{},
		Groups:       true, NamedProducers: true, Transactions: true,
	}

	_ func(stream.Admin, context.Context, string, stream.TopicConfig) (
		stream.TopicChange, error) = stream.Admin.EnsureTopic

	_ bool = stream.TopicChange{
		Created: true, PartitionsAdded: int(1), Settings: []stream.SettingChange{{Name: "", Old: "", New: ""}},
	}.Changed()

	_ func(*stream.Engine, context.Context, string, stream.BackupOptions) (
		stream.BackupInfo, error) = (*stream.Engine).BackupWith
	_ func(context.Context, string, string, stream.BackupOptions) (stream.BackupInfo, error) = stream.Restore

	_ = stream.BackupOptions{Rate: int64(1), NoHardLinks: true, Progress: func(stream.BackupProgress) {}}
	_ = stream.BackupOptions{Reread: true}
	_ = stream.BackupProgress{Verifying: true, Done: int64(1), Total: int64(1)}
	_ = stream.BackupInfo{
		Time: time.Time{}, Topics: int(1), Partitions: int(1), Copied: int64(1), Linked: int64(1), Reused: int64(1),
	}
	_ func() stream.Assignor = stream.UniformAssignor

	_ = stream.ProcessConfig{DrainTimeout: time.Second}
	_ = stream.ProcessConfig{OnTxnEnd: func(stream.TxnOutcome) {}}
	_ = []string{stream.TxnAborted.String(), stream.TxnCommitted.String(), stream.TxnUnknown.String()}
	_ = stream.ConsumerConfig{Reuse: true}
	_ = stream.Options{LockTimeout: time.Second}
	_ = stream.Events{PollTimeout: func(group, member string, tp stream.TopicPartition, at int64, d time.Duration) {}}
)

// Programs store and export partition states, so their numbers and names stay.
func TestPartitionStatesAreStable(t *testing.T) {
	states := []stream.PartitionState{
		stream.PartitionOK, stream.PartitionDiskFull, stream.PartitionDamaged, stream.PartitionFailed,
		stream.PartitionDeleting,
	}
	kit.Eq(t, "states", fmt.Sprintf("%d %[1]q", states), `[0 1 2 3 4] ["ok" "disk full" "damaged" "failed" "deleting"]`)
}
