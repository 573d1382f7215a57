package form

// The limits of package state, in bytes. The largest key and value fit into a record of Kafka's default size, even in a window.
const (
	MaxKey    = 16 << 10
	MaxValue  = 1_000_000
	MaxWrites = 16 << 20
)

// MaxBatchBytes is the size from which a transaction takes no further call.
const MaxBatchBytes = 4 << 20
