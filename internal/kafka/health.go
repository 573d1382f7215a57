package kafka

import "fmt"

// PartitionState says what a partition can do.
type PartitionState int32

const (
	// PartitionOK accepts appends and reads.
	PartitionOK PartitionState = iota
	// PartitionDiskFull refused its last append with ErrDiskFull. Reads work. The first append that fits ends the state.
	PartitionDiskFull
	// PartitionDamaged has lost or damaged records, and reading those returns ErrCorrupt. Other records are readable.
	// Appends work unless the end of the log is lost.
	PartitionDamaged
	// PartitionFailed is offline after a storage error. Appends return ErrPartitionFailed, and only durable records are
	// readable. It is recovered and reopened when the disk works again.
	PartitionFailed
	// PartitionDeleting belongs to a deleted topic, and its directory could not be removed yet. Removal is retried.
	PartitionDeleting
	// PartitionStalled is what Health shows in place of PartitionOK while the disk is stalled. No partition stores this state.
	PartitionStalled
)

func (s PartitionState) String() string {
	switch s {
	case PartitionOK:
		return "ok"
	case PartitionDiskFull:
		return "disk full"
	case PartitionDamaged:
		return "damaged"
	case PartitionFailed:
		return "failed"
	case PartitionDeleting:
		return "deleting"
	case PartitionStalled:
		return "stalled"
	}
	return fmt.Sprintf("PartitionState(%d)", int32(s))
}
