package keeper

import (
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/stream"
)

func (c *codec) partition(tp *kafka.TopicPartition) {
	c.text(&tp.Topic)
	number(c, &tp.Partition)
}

func (c *codec) place(p *ledger.Place) {
	c.partition(&p.TopicPartition)
	number(c, &p.Offset)
}

func (c *codec) leaseID(id *lease.ID) {
	c.place(&id.Place)
	number(c, &id.Number)
	number(c, &id.Started)
}

func (c *codec) ticket(t *wait.Ticket) {
	checksum := int64(t.Checksum)
	c.text(&t.ID)
	optional(c, &t.At, (*codec).place)
	c.text(&t.Kind)
	number(c, &t.Timestamp)
	number(c, &checksum)
	t.Checksum = uint32(checksum)
}

func (c *codec) header(h *stream.Header) {
	c.text(&h.Key)
	c.bytes(&h.Value)
}

func (c *codec) record(r *stream.Record) {
	c.text(&r.Topic)
	number(c, &r.Partition)
	number(c, &r.Offset)
	number(c, &r.LeaderEpoch)
	number(c, &r.Sequence)
	c.time(&r.Timestamp)
	c.bytes(&r.Key)
	c.bytes(&r.Value)
	list(c, &r.Headers, (*codec).header)
}

func (c *codec) job(j *stream.Job) {
	c.record(&j.Record)
	c.text(&j.ID)
	number(c, &j.State)
	number(c, &j.Attempts)
	c.time(&j.Due)
	c.text(&j.LastError)
	c.time(&j.Ended)
	number(c, &j.Outcome)
	c.bytes(&j.Result)
	c.time(&j.Started)
	c.flag(&j.Suspended)
	c.flag(&j.HasNotes)
	c.flag(&j.IsUndo)
	c.flag(&j.HasLaterSuccess)
	c.flag(&j.ResultForgotten)
}

func (c *codec) child(j *stream.ChildJob) {
	c.text(&j.Name)
	c.text(&j.Topic)
	number(c, &j.Partition)
	number(c, &j.Offset)
	number(c, &j.Outcome)
	c.bytes(&j.Result)
	c.text(&j.Error)
}

func (c *codec) filter(f *stream.JobFilter) {
	list(c, &f.States, number)
	c.text(&f.ID)
	c.text(&f.IDPrefix)
	c.bytes(&f.Key)
	c.text(&f.Topic)
	optional(c, &f.Partition, number)
	optional(c, &f.Offset, number)
	c.text(&f.Error)
	c.text(&f.ErrorKind)
	c.flag(&f.All)
	c.text(&f.Kind)
	c.places(internals.PlacesOf(f))
}

func (c *codec) places(places *kafka.Places) {
	isSet := *places != nil
	c.flag(&isSet)
	if !isSet {
		return
	}
	text := places.String()
	c.text(&text)
	if c.isReading {
		c.require(places.UnmarshalText([]byte(text)) == nil)
	}
}

func (c *codec) stats(s *stream.QueueStats) {
	for _, count := range [...]*int64{&s.Ready, &s.InWork, &s.Waiting, &s.Dead, &s.Scheduled, &s.Held, &s.Overrunning, &s.Dying} {
		number(c, count)
	}
	number(c, &s.Oldest)
	c.time(&s.WaitingUntil)
	c.time(&s.NextDue)
}

// errorKinds lists the errors that errors.Is still matches after a call. They are sent by their index. A process of another
// version has to understand its refusal, so new ones go at the end.
var errorKinds = []error{
	kafka.ErrOutcomeUnknown, kafka.ErrClosed, kafka.ErrReadOnly, kafka.ErrUnsupported, kafka.ErrTimeout,
	kafka.ErrInvalidConfig, kafka.ErrInvalidGroup, kafka.ErrInvalidTopic, kafka.ErrInvalidRecord, kafka.ErrRecordTooLarge,
	kafka.ErrUnknownTopic, kafka.ErrUnknownGroup, kafka.ErrUnknownMember, kafka.ErrUnknownJob,
	kafka.ErrInconsistentProtocol, kafka.ErrGroupNotEmpty, kafka.ErrGroupFull, kafka.ErrLeaseLost, kafka.ErrJobCancelled,
	kafka.ErrDiskFull, kafka.ErrPartitionFailed, kafka.ErrMetaFailed, kafka.ErrStorage, kafka.ErrCorrupt,
	kafka.ErrTxnAborted, kafka.ErrBufferFull, kafka.ErrOffsetOutOfRange, ErrAway,
	kafka.ErrGroupSubscribed, ErrAccessDenied, kafka.ErrConcurrentTxns, kafka.ErrSignalRefused, kafka.ErrFull, stream.ErrNotErased,
}

// keeperError is an error that the keeper has returned.
type keeperError struct {
	text  string
	kinds []error
}

func (e *keeperError) Error() string   { return e.text }
func (e *keeperError) Unwrap() []error { return e.kinds }

// maxErrorBytes limits the text of an error, which may quote the call.
const maxErrorBytes = 4096

func (c *codec) error(err *error) {
	var text string
	var kinds int64 // a bit for each of errorKinds
	if *err != nil && !c.isReading {
		text = (*err).Error()
		text = text[:min(len(text), maxErrorBytes)]
		for i, kind := range errorKinds {
			if errors.Is(*err, kind) {
				kinds |= 1 << i
			}
		}
	}
	c.text(&text)
	number(c, &kinds)
	if c.isReading {
		*err = newKeeperError(text, kinds)
	}
}

func newKeeperError(text string, kinds int64) error {
	if text == "" {
		return nil
	}
	e := &keeperError{text: text}
	for i, kind := range errorKinds {
		if kinds&(1<<i) != 0 {
			e.kinds = append(e.kinds, kind)
		}
	}
	// To a caller, ErrClosed would say that its own client is closed.
	if i := slices.Index(e.kinds, error(kafka.ErrClosed)); i >= 0 {
		e.kinds[i] = ErrAway
		e.text = "the process that runs the queue is stopping: " + text
	}
	return e
}
