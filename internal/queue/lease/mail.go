package lease

import (
	"encoding/json"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A handler peeks at a message, and then saves a note that either takes the message or says that it came too late. If the job dies in
// between, the message counts as the cause. The handler need not report that.

// PeekMessage returns a copy of the oldest message in a box of the job. Errors: kafka.ErrLeaseLost, ErrClosed.
func (l *Lease) PeekMessage(box string) (client.Arrival, error) {
	if err := l.lock(); err != nil {
		return client.Arrival{}, err
	}
	defer l.queue().Unlock()
	delete(l.peeked, box)
	message, err := mail.Peek(l.partition, &l.job, box, 0)
	if message == nil {
		return client.Arrival{}, err
	}
	if l.peeked == nil {
		l.peeked = map[string]int64{}
	}
	l.peeked[box] = message.Number
	return client.Arrival{Value: message.Value, Time: message.Time, Number: message.Number}, nil
}

// settlePeek forgets the message that the handler has looked at for this note, if there is one.
func (l *Lease) settlePeek(n *client.Note) {
	if len(l.peeked) == 0 {
		return
	}
	wait := callnote.Wait{Box: n.Box}
	if verb, _ := callnote.Split(n.Name); verb == callnote.Receive && n.Message == 0 {
		_ = json.Unmarshal(n.Value, &wait) // a note that package job has not written names no box
	}
	delete(l.peeked, wait.Box)
}

// blamePeeked marks the messages that the handler peeked at, but did not take, as fatal. The job, which has just died, then keeps them.
func (l *Lease) blamePeeked(job jobtable.Job) {
	for box, number := range l.peeked {
		_ = mail.NoteFatal(l.partition, &job, box, number) // after an error, the next job of the id dies of it and keeps it
	}
}
