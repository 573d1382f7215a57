// Package storage has no code. Its subpackages implement what a data directory contains besides the logs, and the file systems
// under it. Each may import only the packages above it in this list.
//
//	vfs        file systems: disk, memory and simulation; no other package of the library touches files
//	batch      Kafka's RecordBatch v2
//	jobtable   a queue's unfinished jobs and their indexes; it knows no rule about jobs
//	datadir    the names in a data directory, its lock and the file RUNNEL
//	journal    the redo journal, through which logs and the metadata store share syncs
//	guard      keeps a failing disk from hanging pebble or ending the process
//	meta       the metadata store on pebble: everything that is not a record
package storage
