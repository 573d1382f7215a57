package log_test

import (
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// The names for tools keep their types.
var (
	_ func(vfs.File, int64, int64, bool, func(log.Span) error) error = log.ScanFile
	_ func([]byte) (log.Snapshot, error)                             = log.DecodeSnapshot
	_ interface {
		Add(batch.Batch)
		OpenTxns() []log.OpenTxn
		Seal() (map[string][]byte, *log.TxnIndex)
		Snapshot(int64) []byte
	} = (*log.Indexer)(nil)
	_ func(log.Options) *log.Indexer = log.NewIndexer
)
