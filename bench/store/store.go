// Package store is the interface between the workloads and the systems that they measure.
package store

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"time"
)

// KeySize is the size of every key in bytes. Systems without keys store the key in front of the value.
const KeySize = 16

// BatchBytes is the size of a batch where the caller has to build it.
const BatchBytes = 1 << 20

// Config says what a log is opened for.
type Config struct {
	Dir        string // empty, or the directory of an earlier log of the same system
	Partitions int
	Topics     bool // each partition is a topic of its own, in a system that has topics
	ValueSize  int  // in bytes
	Synced     bool // an acknowledged record survives a power cut, not only kill -9
	Borrow     bool // a reader's bytes need to be valid only during Visit
	Tracked    bool // each job of a queue has an id, a due time, and a key that runs one job at a time
	Style      Style
	Callers    int    // goroutines that call Append; 0 if records come from Writers
	MaxRecords int    // the most that a partition will get
	Address    string // of a server, for a system that is not embedded
	Database   string // SQLite or PostgreSQL: a queue enqueues each job in a transaction that also inserts a row
	Transport  Transport
	Instances  Instances
	Keep       time.Duration // how long the id and the history of a Keyed job stay; 0: for longer than a round
	Delay      time.Duration // the longest wait of a Scheduled or a Retried job
}

// Name returns the name of the topic or the queue on a server. It is derived from Dir.
func (c Config) Name() string { return fmt.Sprintf("runnel-peers-%.8x", sha256.Sum256([]byte(c.Dir))) }

// A Transport says how a Kafka client reaches its broker.
type Transport string

// The transports.
const (
	Pipe   Transport = "pipe"   // a connection in memory
	TCP    Transport = "tcp"    // loopback, within the process
	Server Transport = "server" // TCP to another process
)

// The values of Config.Database. PostgreSQL is the server at Config.Address.
const (
	SQLite     = "SQLite"
	PostgreSQL = "PostgreSQL"
)

// Open opens or creates a log.
type Open func(ctx context.Context, c Config) (Log, error)

// Visit receives a record. Offsets start at 0. An error ends the read and is returned by it.
type Visit func(key, value []byte, offset int64) error

// Get reads one record of partition 0.
type Get func(offset int64, visit Visit) error

// Log is a partitioned log with one reader at a time. It may keep the values that it is given, but not the keys.
type Log interface {
	// Append adds a record to the partition that PartitionOf gives, and waits for the acknowledgement. It is safe for
	// concurrent use.
	Append(key, value []byte) error
	// Writer returns a bulk writer for one goroutine. Writers share partitions only in a Requester.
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

// A Requester is a Log behind the Kafka protocol.
type Requester interface {
	// Requests returns the number of Produce requests that its clients have sent.
	Requests() int64
	// FirstFetch returns when the first Fetch request was sent. Call it only after that.
	FirstFetch() time.Time
}

// PartitionOf returns the partition that Kafka's default partitioner chooses for a key of KeySize bytes. Runnel
// chooses by itself, and the verifier checks that both agree.
func PartitionOf(key []byte, partitions int) int {
	if partitions == 1 {
		return 0
	}
	const seed, multiplier = 0x9747b28c, 0x5bd1e995 // of Kafka's MurmurHash2
	hash := uint32(seed ^ KeySize)
	for at := 0; at < KeySize; at += 4 {
		word := binary.LittleEndian.Uint32(key[at:]) * multiplier
		word ^= word >> 24
		hash = hash*multiplier ^ word*multiplier
	}
	hash = (hash ^ hash>>13) * multiplier
	hash ^= hash >> 15
	return int(hash&math.MaxInt32) % partitions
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
