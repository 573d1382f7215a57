package keeper

import (
	"context"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// call holds the arguments and the results of one call.
//
//	request: kind, the queue's name, arguments
//	reply:   error, results
//
// The reply has results even with an error, unless the keeper has refused the call without serving it.
type call interface {
	arguments(c *codec)
	results(c *codec)
	// serve runs in the keeper, and sets the results.
	serve(ctx context.Context, in *incoming) error
}

// calls lists the type of each kind of call. A kind is sent as its index in this list.
var calls = []reflect.Type{
	reflect.TypeFor[openCall](), reflect.TypeFor[watchCall](), reflect.TypeFor[leaveCall](), reflect.TypeFor[adoptCall](), reflect.TypeFor[declareCall](),
	reflect.TypeFor[takeCall](), reflect.TypeFor[holdCall](), reflect.TypeFor[renewCall](), reflect.TypeFor[ackCall](),
	reflect.TypeFor[finishCall](), reflect.TypeFor[continueCall](), reflect.TypeFor[saveCall](), reflect.TypeFor[savedCall](),
	reflect.TypeFor[recallCall](), reflect.TypeFor[peekCall](), reflect.TypeFor[childrenCall](), reflect.TypeFor[beginStepCall](),
	reflect.TypeFor[checkTopicCall](), reflect.TypeFor[roomCall](), reflect.TypeFor[jobOfCall](), reflect.TypeFor[ticketCall](),
	reflect.TypeFor[readReplacementsCall](), reflect.TypeFor[announceCall](),
	reflect.TypeFor[getCall](), reflect.TypeFor[waitCall](), reflect.TypeFor[listCall](), reflect.TypeFor[pageCall](),
	reflect.TypeFor[countDeadCall](), reflect.TypeFor[findOpenCall](), reflect.TypeFor[notesCall](), reflect.TypeFor[noteCall](),
	reflect.TypeFor[timelineCall](), reflect.TypeFor[undosCall](),
	reflect.TypeFor[changeCall](), reflect.TypeFor[pauseCall](), reflect.TypeFor[signalCall](), reflect.TypeFor[sendCall](),
	reflect.TypeFor[repairCall](), reflect.TypeFor[offsetsCall](),
	reflect.TypeFor[describeCall](), reflect.TypeFor[paceCall](), reflect.TypeFor[explainCall](),
	reflect.TypeFor[keyRoomCall](), reflect.TypeFor[busiestKeysCall](),
}

func kindOf(c call) int { return slices.Index(calls, reflect.TypeOf(c).Elem()) }

// noResults is embedded in a call that returns only an error.
type noResults struct{}

func (noResults) results(*codec) {}

func encodeRequest(queue string, request call) ([]byte, error) {
	c := codec{buf: make([]byte, 0, 128)}
	number(&c, new(kindOf(request)))
	c.text(&queue)
	request.arguments(&c)
	if c.elements > maxElements {
		return nil, fmt.Errorf("%w: the call has over %d records, headers or deliveries", kafka.ErrRecordTooLarge, maxElements)
	}
	return c.buf, nil
}

func decodeRequest(message []byte) (queue string, request call, err error) {
	c := codec{isReading: true, buf: message}
	var kind int
	number(&c, &kind)
	if kind < 0 || kind >= len(calls) {
		return "", nil, errMalformed
	}
	request = reflect.New(calls[kind]).Interface().(call)
	c.text(&queue)
	request.arguments(&c)
	return queue, request, c.finish()
}

func encodeReply(served call, err error) []byte {
	c := codec{buf: make([]byte, 0, 64)}
	c.error(&err)
	served.results(&c)
	return c.buf
}

func encodeRefusal(err error) []byte {
	var c codec
	c.error(&err)
	return c.buf
}

// decodeReply sets the results of a call, and returns its error.
func decodeReply(message []byte, into call) (err error) {
	c := codec{isReading: true, buf: message}
	c.error(&err)
	if err == nil || len(c.buf) > 0 {
		into.results(&c)
	}
	if malformed := c.finish(); malformed != nil {
		return kafka.OutcomeUnknown(malformed)
	}
	return err
}

// QueueOf returns the name of the queue that a Client's request is for.
func QueueOf(request []byte) (queue string) {
	c := codec{isReading: true, buf: request}
	number(&c, new(int))
	c.text(&queue)
	return queue
}

// MayWaitLong reports whether a request may wait for days, and so should give way when memory is scarce.
func MayWaitLong(request []byte) bool {
	kind, _ := binary.Varint(request)
	return kind == int64(kindOf((*waitCall)(nil)))
}

// OnlyReads reports whether a Client's request leaves the jobs as they are, so that a copy of the queue can answer it.
func OnlyReads(request []byte) bool {
	_, decoded, _ := decodeRequest(request)
	switch decoded.(type) {
	case *describeCall, *paceCall, *explainCall, *getCall, *listCall, *pageCall, *countDeadCall, *findOpenCall, *notesCall, *noteCall,
		*timelineCall, *undosCall, *busiestKeysCall:
		return true
	}
	repair, isRepair := decoded.(*repairCall)
	return isRepair && repair.repair.IsDryRun
}

// Memory returns about how many bytes the keeper needs to decode and serve a request of this size.
func Memory(size int) int {
	const goroutine, decodedPerByte = 8 << 10, 32
	return goroutine + decodedPerByte*min(size, 32<<20)
}
