package elected

import (
	"encoding/binary"
	"math"
	"slices"
	"time"
)

// offer is an instance's bid in an election. Offers are compared as bytes, and the greatest wins. So the group's leader can choose
// among instances of any versions, whichever it has itself.
type offer struct {
	version     int16
	isOpen      bool   // it is no stand-in
	isWorker    bool   // it runs jobs
	isFit       bool   // no failed term counts against it
	incumbency  uint64 // 0: it has no term; 1: its term is starting; otherwise it rises with the term
	isShared    bool   // see share.isOffered
	failedTerms int
	otherQueues uint64 // that it keeps
	since       time.Time
	joins       uint32 // the group chooses anew only if an offer has changed
	topics      []string
}

// offerFieldBytes is the length of the numbers of an offer. The keepers of other queues read the topics that follow them.
const offerFieldBytes = 7 * 8

// encode ranks the newest worker first, since a program that only enqueues may be small, or about to exit. Without a worker, the
// oldest version wins. An instance that is starting has not called Run yet, and must not be refused because of a newer one that
// runs no job either.
//
// Version 1 begins its offers with 4 for a worker, 1 or 2 if the queue is only open, and 0 and its incumbency for a stand-in.
func (o offer) encode() []byte {
	var workerRank, openRank uint64
	switch {
	case o.isWorker && o.isFit:
		workerRank = 3 + uint64(o.version)
	case o.isOpen && o.isFit:
		openRank = math.MaxInt64 - 2*uint64(o.version) + oneIf(o.incumbency > 0) // it does not share the queue with its like
	case o.isOpen:
		openRank = 1
	}
	incumbency := o.incumbency
	if o.isShared {
		incumbency = 0
	}
	reliability := 2*uint64(math.MaxInt32-o.failedTerms) + oneIf(o.isWorker)
	leisure := 2*(math.MaxInt32-o.otherQueues) + oneIf(o.isShared)
	youth := uint64(o.since.UnixNano()) // in a rolling deploy, the youngest instance stays

	var encoded []byte
	for _, field := range []uint64{workerRank, openRank, incumbency, reliability, leisure, youth, uint64(o.joins)} {
		encoded = binary.BigEndian.AppendUint64(encoded, field)
	}
	// A client that may describe the group sees offers, so they can show that a queue does not work on a topic, which no offset can.
	topics := newReport(o.topics, nil)
	encoded = binary.BigEndian.AppendUint16(encoded, uint16(len(topics)))
	return append(encoded, topics...)
}

func oneIf(condition bool) uint64 {
	if condition {
		return 1
	}
	return 0
}

func choose(offers [][]byte) (best int) {
	for i, offer := range offers {
		if slices.Compare(offer, offers[best]) > 0 {
			best = i
		}
	}
	return best
}

// offeredTopics returns the topics of an offer, or anyTopic if it cannot read them. It returns "" for a stand-in, and during a
// rebalance, when Kafka shows no offers.
func offeredTopics(offer []byte) report {
	if len(offer) == 0 {
		return ""
	}
	const start = offerFieldBytes + 2
	if len(offer) < start {
		return anyTopic
	}
	end := start + int(binary.BigEndian.Uint16(offer[offerFieldBytes:]))
	if len(offer) < end {
		return anyTopic
	}
	return report(offer[start:end])
}
