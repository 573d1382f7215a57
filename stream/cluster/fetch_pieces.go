package cluster

import (
	"cmp"
	"iter"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// pieceBytes is the size from which a run of uncompressed batches ends its piece.
const pieceBytes = 64 << 10

type abortedTxn = kmsg.FetchResponseTopicPartitionAbortedTransaction

// pieces splits a partition's part of a response, so that it can be decoded a little at a time. Each piece names the
// aborted transactions that reach into it.
func pieces(p *kmsg.FetchResponseTopicPartition) iter.Seq[*kmsg.FetchResponseTopicPartition] {
	return func(yield func(*kmsg.FetchResponseTopicPartition) bool) {
		upcoming := slices.SortedFunc(slices.Values(p.AbortedTransactions), func(a, b abortedTxn) int {
			return cmp.Compare(a.FirstOffset, b.FirstOffset)
		})
		var open []abortedTxn
		for rest := p.RecordBatches; len(rest) > 0; {
			size, markers, lastOffset := nextPiece(rest)
			for len(upcoming) > 0 && upcoming[0].FirstOffset <= lastOffset {
				open = append(open, upcoming[0])
				upcoming = upcoming[1:]
			}
			piece := *p
			piece.RecordBatches = rest[:size]
			piece.AbortedTransactions = slices.Clone(open)
			if !yield(&piece) {
				return
			}

			// A marker ends its producer's transaction, so that the next piece shows that producer's later records.
			for _, marker := range markers {
				open = slices.DeleteFunc(open, func(txn abortedTxn) bool {
					return txn.ProducerID == marker.ProducerID() && txn.FirstOffset <= marker.BaseOffset()
				})
			}
			rest = rest[size:]
		}
	}
}

// nextPiece returns the size of the first piece of batches, the markers in it, and its last offset. A compressed batch
// ends its piece. Bytes that are no whole batch of the current format are left to franz-go, in one last piece.
func nextPiece(batches []byte) (size int, markers []batch.Batch, lastOffset int64) {
	for size < min(pieceBytes, len(batches)) {
		n, err := batch.Peek(batches[size:])
		if err != nil || n > len(batches)-size {
			return len(batches), markers, math.MaxInt64
		}
		b := batch.Batch(batches[size : size+n])
		size += n
		lastOffset = b.LastOffset()
		if b.Control() {
			markers = append(markers, b)
		}
		if b.Codec() != batch.None {
			break
		}
	}
	return size, markers, lastOffset
}

// lastEpoch returns the leader epoch of the last whole batch, or -1.
func lastEpoch(batches []byte) int32 {
	epoch := int32(-1)
	for {
		n, err := batch.Peek(batches)
		if err != nil || n > len(batches) {
			return epoch
		}
		epoch = batch.Batch(batches[:n]).LeaderEpoch()
		batches = batches[n:]
	}
}

// cutBatchBytes returns the full size of the last batch if only its start is there, and otherwise 0.
func cutBatchBytes(batches []byte) int {
	for {
		n, err := batch.Peek(batches)
		if err != nil || n > len(batches) {
			return n
		}
		batches = batches[n:]
	}
}
