package elected

import (
	"encoding/binary"
	"math"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// firstVersionOffer returns an offer as version 1 writes it, with the best values in the fields that break ties.
func firstVersionOffer(fitness, incumbency uint64) []byte {
	encoded := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, fitness), incumbency)
	for len(encoded) < offerFieldBytes {
		encoded = binary.BigEndian.AppendUint64(encoded, math.MaxUint64)
	}
	return append(encoded, 0, 0)
}

// The newest worker wins, and without a worker the oldest instance that has the queue open, whichever is the keeper so far.
func TestOffersOfAllVersions(t *testing.T) {
	const serving = 1 << 40
	bestFirst := [][]byte{
		offer{version: 3, isOpen: true, isFit: true, isWorker: true}.encode(),
		offer{version: 2, isOpen: true, isFit: true, isWorker: true, incumbency: serving}.encode(),
		offer{version: 2, isOpen: true, isFit: true, isWorker: true}.encode(),
		firstVersionOffer(4, serving), // a worker
		firstVersionOffer(2, serving), // an enqueuer
		firstVersionOffer(1, 0),
		offer{version: 2, isOpen: true, isFit: true, incumbency: serving, isShared: true, otherQueues: 9}.encode(),
		offer{version: 2, isOpen: true, isFit: true}.encode(),
		offer{version: 3, isOpen: true, isFit: true, incumbency: serving}.encode(),
		firstVersionOffer(0, serving), // a stand-in
		offer{version: 2, isOpen: true, isWorker: true, failedTerms: 1}.encode(),
		offer{version: 2, isOpen: true, failedTerms: 1}.encode(),
		offer{version: 3, isFit: true, incumbency: serving}.encode(),
	}
	for i := range len(bestFirst) - 1 {
		kit.Eq(t, "the winner", i+1-choose([][]byte{bestFirst[i+1], bestFirst[i]}), i)
	}
}
