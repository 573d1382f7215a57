package job

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// Send durably puts a value into a mailbox of the job with this id, as JSON, and wakes the job. Receive takes it from there. The job has
// to be open or dead. Its mail belongs to the id, so unread messages pass to its next round or its replacement. If the job ends without
// either, its unread messages are logged, and shown in its timeline. SendOrStart starts a new job for them instead.
//
// If the box has received a message with the same key within a day, Send drops the new message and returns nil, even if the job has ended
// since. So with a key, Send can be repeated after any error. "" means no key. If a job dies of a message of the wrong type (see
// Receive), the key is free again once the message is dropped with that job.
//
// Errors: stream.ErrUnknownJob; stream.ErrBufferFull if the box has 10 000 unread messages or 16 MiB; stream.ErrRecordTooLarge, see
// stream.MaxJobValue; stream.ErrInvalidRecord unless the box has 1 to 255 bytes and the key at most 1024; those of stream.Jobs.
func Send[T any](ctx context.Context, q *Queue, id, box, key string, value T) error {
	if err := checkID(q, id); err != nil {
		return err
	}
	return send(ctx, q, mail.Letter{ID: id, Box: box, Key: key}, value)
}

// SendOrStart is Send for a message that must not be left without a job; Temporal calls this signal-with-start. start is a record from
// Kind.Record with a stream.JobID, and the message goes to that id. The queue enqueues start
//
//   - if the id has no open job, and the call then returns once that is durable. As for Enqueue, a dead job does not count;
//   - or later, if the id's job succeeds without a next round or calls Abort, and has not read the message.
//
// QueueConfig.DedupWindow does not apply. A message starts at most one job, and several unread messages start only one job at a time. A
// message starts no job when its job dies, or is cancelled from outside or by its deadline. If the job that a message has started does not
// read it either, the message is logged as for Send.
//
// A key makes the call safe to repeat, as for Send. But if the first message with that key was dropped unread, the repeat is accepted. It
// can start a job only if the dropped message came from Send.
//
// If the id has no open job and the queue or the key of start is full, the call waits for room or fails, as Enqueue does. After
// stream.ErrFull, the message is not stored. No bound refuses a message to an open job, or the job that such a message starts later.
//
// The queue produces start itself, like the records of Job.Finish. So it passes no interceptor, and its Timestamp is ignored. If a
// restore brings the message back, the job that it starts again has the same stream.Delivery.Token.
//
// Errors: those of Send, except stream.ErrUnknownJob. start counts towards the bytes of the box. The error is stream.ErrRecordTooLarge if
// start exceeds 1 MiB, stream.ErrInvalidRecord if it has no id or has stream.Replace, and stream.ErrInvalidConfig if its topic is not one
// of the queue's.
func SendOrStart[T any](ctx context.Context, q *Queue, start stream.Record, box, key string, value T) error {
	if q == nil {
		return errNilQueue
	}
	ctx = usercode.OrBackground(ctx)
	if err := q.checkTopic(string(lastHeader(start.Headers, stream.HeaderKind)), start.Topic); err != nil {
		return err
	}
	placed, err := q.choosePartitions(ctx, []stream.Record{start})
	if err != nil {
		return err
	}
	// The token is stored with the message, so a queue that enqueues start again after a restore enqueues the same job.
	headers := records.WithToken(start.Headers, identity.Digest(rand.Text()))
	record := &jobtable.StartRecord{Topic: start.Topic, Partition: -1, Key: start.Key, Value: start.Value, Headers: headers}
	if placed[0].Offset == client.KeepsPartition {
		record.Partition = max(placed[0].Partition, -1)
	}
	id := string(lastHeader(start.Headers, stream.HeaderJobID))
	letter := mail.Letter{ID: id, Box: box, Key: key, Start: record}
	if q.failsWhenFull {
		letter.Admission = mail.FailsWhenFull
	}
	return send(ctx, q, letter, value)
}

// send sends a letter with this value.
func send[T any](ctx context.Context, q *Queue, letter mail.Letter, value T) error {
	backend, err := internals.BackendOfJobs(q.jobs)
	if err != nil {
		return err
	}
	if letter.Value, err = encode(&value); err == nil {
		err = letter.Check()
	}
	if err != nil {
		return fmt.Errorf("message to box %.100q: %w", letter.Box, err)
	}
	return backend.SendMessage(usercode.OrBackground(ctx), q.config.Group, letter)
}

// Receive takes the oldest message out of a mailbox of the job's id, and saves it under the name, all or nothing. Later attempts return
// that message, so each call in a loop needs a name of its own. Until a message arrives, Receive suspends the job as Sleep does. The
// timeout works as for Await, and ends with ErrNoSignal. A message that arrives after the timeout stays for the next call.
//
// The job needs an id, and is dead without one. A message that does not fit T stays in the box, and fails the attempt with ErrWrongType.
// If the job dies of that error, the message stays with the dead job, which gets it again after stream.Jobs.RunNow. All other messages of
// a dead job pass to the next job with its id.
func Receive[T any](ctx context.Context, name, box string, timeout time.Duration) (value T, err error) {
	c, note, err := beginWait(ctx, callnote.Receive, name)
	if err != nil {
		return value, err
	}
	defer c.end(&err)
	if note.Outcome == "" {
		if note, err = takeMessage[T](ctx, c, note, box, timeout); err != nil {
			return value, err
		}
	}
	if note.Outcome != callnote.Received {
		return value, c.withoutArrival(note)
	}
	if value, err = decodeOrNone[T](note.Message); err != nil {
		return value, c.fail(err)
	}
	return value, nil
}

// takeMessage returns the saved note of Receive, with its outcome if it has one by now.
func takeMessage[T any](ctx context.Context, c *call, before callnote.Wait, box string, timeout time.Duration) (callnote.Wait, error) {
	if err := (&mail.Letter{Box: box}).Check(); err != nil {
		return before, c.fail(err)
	}
	for {
		note := before
		note.Box = box
		message, err := c.look(&note, timeout, c.past.source.PeekMessage, box)
		if err != nil {
			return before, c.fail(err)
		}
		if message.Value == nil && box != before.Box { // it is new, or a release has renamed the box
			return note, c.save(ctx, note)
		}
		if message.Value == nil {
			return note, c.saveIfChanged(ctx, note)
		}

		if _, err := decodeOrNone[T](message.Value); err != nil {
			return before, c.fail(fmt.Errorf("message %d in box %.100q: %w", message.Number, box, err))
		}
		note.Outcome = callnote.Received
		note.Message = message.Value
		switch err := c.saveWith(ctx, client.Note{Box: box, Message: message.Number}, note); {
		case err == nil:
			return note, nil
		case !errors.Is(err, client.ErrMessageGone):
			return before, c.fail(err)
		}
	}
}
