package stream

import (
	"context"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// MetadataLoss says what Engine.SkipCorruptMetadata has given up. The damaged keys cannot be identified exactly, so the
// fields name what may be affected. If only Damage is set, nothing that a program can notice was lost.
type MetadataLoss struct {
	// Damage lists the damage, as Verify did. It is empty if there was nothing to do.
	Damage []*CorruptError
	// Offsets lists the partitions in which groups may have lost their committed offset. A group without an offset begins where
	// ConsumerConfig.Reset says. TopicConfig.DeleteFinished is suspended for their topics, and for all topics if the settings of
	// a queue may be lost. DeleteFinished would otherwise delete the records that a forgotten reader needs.
	Offsets []TopicPartition
	// OlderOffsets lists, by group, the partitions in which the last readable offset applies now. A later commit, reset
	// or deletion of it may be lost.
	OlderOffsets map[string][]TopicPartition
	// Checkpoints lists the partitions whose log start offset or recovery point was rebuilt from their files. Deleted
	// records that are still in a segment may be readable again, and damage given up with SkipCorrupt may be reported
	// again.
	Checkpoints []TopicPartition
	// Groups is set if groups may have lost their members and generation. Members join again.
	Groups bool
	// NamedProducers is set if named producers may report an older sequence, and so write records twice.
	NamedProducers bool
	// Transactions is set if transactional ids may be forgotten. Each gets a new producer id when it is next used.
	Transactions bool
	// Queues is set if queues may have lost settings, or the state of records. Those records are delivered again with attempts
	// from 0, even if they were accepted, cancelled or dead. In a partition with jobs that are scheduled, held, retrying or dead,
	// or that have an id, that applies to all records from the first such job on.
	Queues bool
}

// SkipCorruptMetadata durably gives up the keys of the metadata store that damage has made unreadable, and says what they were
// about. Until it is called, calls that need such a key return ErrCorrupt, and Verify reports the damage. Afterwards Verify
// reports nothing about the metadata, and consumers resume the partitions that the damage had paused. To choose where a group
// continues, set its offsets first: keys that can be read or have been written again stay as they are.
//
// No record is deleted, cut or hidden, no producer id is used twice, and the leader epoch does not decrease. After a crash or an
// error the call can be repeated. It reads the whole store; changes of topics wait meanwhile.
//
// Errors: ErrReadOnly, ErrClosed, ErrMetaFailed, ErrStorage, ctx's. ErrCorrupt means that giving up the keys is not safe, and its
// message says what to do. Either a partition has lost its recovery point and its last segment has invalid bytes, or an open
// transaction may have lost its decision. With an error the result says what has been given up so far.
func (e *Engine) SkipCorruptMetadata(ctx context.Context) (MetadataLoss, error) {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return MetadataLoss{}, err
	}
	loss, err := e.b.SkipCorruptMetadata(ctx)
	e.resumeDamaged(slices.Concat(loss.Offsets, loss.Checkpoints)...)
	if err != nil && ctx.Err() != nil {
		return MetadataLoss(loss), err
	}
	return MetadataLoss(loss), kafka.Storage(err)
}

// resumeDamaged resumes the partitions in all consumers that paused them because of damage.
func (e *Engine) resumeDamaged(tps ...TopicPartition) {
	e.mu.Lock()
	clients := slices.Collect(maps.Keys(e.mu.clients))
	e.mu.Unlock()
	for _, c := range clients {
		if c, ok := c.(*consumer); ok {
			for _, tp := range tps {
				c.clearDamage(tp)
			}
		}
	}
}
