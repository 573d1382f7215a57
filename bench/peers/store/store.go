// Package store is the interface between the workloads and the systems that they measure.
package store

import (
	"context"
)

// KeySize is the size of every key in bytes. Systems without keys store the key in front of the value.
const KeySize = 16

// BatchBytes is the size of a batch where the caller has to build it.
const BatchBytes = 1 << 20

// Config says what a log is opened for.
type Config struct {
	Dir        string // empty, or the directory of an earlier log of the same system
	Partitions int
	ValueSize  int    // in bytes
	Synced     bool   // an acknowledged record survives a power cut, not only kill -9
	Borrow     bool   // a reader's bytes need to be valid only during Visit
	Callers    int    // goroutines that call Append; 0 if records come from Writers
	MaxRecords int    // the most that a partition will get
	Address    string // of a server, for a system that is not embedded
}

// Open opens or creates a log.
type Open func(ctx context.Context, c Config) (Log, error)

// Visit receives a record. Offsets start at 0. An error ends the read and is returned by it.
type Visit func(key, value []byte, offset int64) error

// Get reads one record of partition 0.
type Get func(offset int64, visit Visit) error

// Log is a partitioned log with one reader at a time. It may keep the values that it is given, but not the keys.
type Log interface {
	// Append adds a record to partition 0 and waits for the acknowledgement. It is safe for concurrent use.
	Append(key, value []byte) error
	// Writer returns a bulk writer for one goroutine. Writers do not share partitions.
	Writer() (Writer, error)
	// Scan reads a partition from its start to its end.
	Scan(partition int, visit Visit) error
	// Follow reads partition 0 from its start and waits for the records of one caller of Append, until ctx ends.
	Follow(ctx context.Context, visit Visit) error
	// Getter prepares random reads by one goroutine.
	Getter() (Get, error)
	Close() error
}

// Writer adds records without waiting for each.
type Writer interface {
	Add(partition int, key, value []byte) error
	// Flush waits until all records are acknowledged.
	Flush() error
}

// Syncs returns the number of syncs that a log has made, or 0 if it does not count them.
func Syncs(log any) int64 {
	if counter, ok := log.(interface{ Syncs() int64 }); ok {
		return counter.Syncs()
	}
	return 0
}

// Persist makes a log write the acknowledged records that it still holds in the process, if it is one that does so.
func Persist(log any) error {
	if p, ok := log.(interface{ Persist() error }); ok {
		return p.Persist()
	}
	return nil
}

// Join returns a new slice with the key and the value.
func Join(key, value []byte) []byte {
	return append(append(make([]byte, 0, len(key)+len(value)), key...), value...)
}

// Joined visits a record in the form that Join returns.
func (v Visit) Joined(data []byte, offset int64) error {
	n := min(KeySize, len(data))
	return v(data[:n], data[n:], offset)
}
