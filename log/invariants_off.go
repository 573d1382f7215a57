//go:build !invariants && !sabotage

package log

import "github.com/runnelmq/runnel/internal/storage/batch"

func (*Log) assertOffsets(int64)                     {}
func (*Log) assertPublishable(*segment, batch.Batch) {}
func (*Log) assertStableMoves(int64)                 {}
func (*Log) assertStartMoves(int64)                  {}
func (*Log) assertRemovable([]*segment)              {}
func (*Log) assertReplaces(*segment, []*segment)     {}
