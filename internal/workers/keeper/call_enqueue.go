package keeper

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/wait"
)

// intake implements backend.Intake with the calls in this file.
type intake struct {
	client *Client
	queue  string
}

// OpenIntake implements backend.Backend.
func (c *Client) OpenIntake(ctx context.Context, queue, topic string) (backend.Intake, error) {
	err := c.checkTopic(ctx, queue, topic)
	if err == nil {
		c.gateFor(queue, topic).noteEnqueue()
	}
	return intake{c, queue}, err
}

// checkAge is how long a client relies on the keeper's confirmation that a record may be produced. The client then asks again,
// but keeps relying on the old confirmation if the keeper takes longer than recheckTime to answer.
const (
	checkAge    = 5 * time.Second
	recheckTime = 250 * time.Millisecond
)

// checkTopic returns an error unless the queue works on the topic. It asks the keeper, unless that has confirmed it within checkAge.
func (c *Client) checkTopic(ctx context.Context, queue, topic string) error {
	key := [2]string{queue, topic}
	at, wasChecked := c.checked.Load(key)
	if wasChecked && time.Since(at.(time.Time)) < checkAge {
		return nil
	}
	if wasChecked { // Kafka takes records while the queue has no keeper
		c.checked.Store(key, time.Now())
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, recheckTime)
		defer cancel()
	}
	if err := c.read(ctx, queue, &checkTopicCall{topic: topic}); err != nil && (!wasChecked || ctx.Err() == nil) {
		c.checked.Delete(key)
		return err
	}
	c.checked.Store(key, time.Now())
	return nil
}

type checkTopicCall struct {
	topic string
	noResults
}

func (t *checkTopicCall) arguments(c *codec) { c.text(&t.topic) }

func (t *checkTopicCall) serve(_ context.Context, in *incoming) error {
	q, err := in.queue()
	if err != nil {
		return err
	}
	q.Intake.ExpectExternalProducers()
	return q.Intake.CheckTopic(t.topic)
}

// Watch sends nothing, since the keeper remembers its last duplicates.
func (in intake) Watch(id string) (jobOf func(context.Context, ledger.Place) (ledger.Place, error), stop func()) {
	jobOf = func(ctx context.Context, record ledger.Place) (ledger.Place, error) {
		request := jobOfCall{id: id, record: record}
		err := in.client.read(ctx, in.queue, &request)
		return request.job, err
	}
	return jobOf, func() {}
}

type jobOfCall struct {
	id     string
	record ledger.Place

	job ledger.Place
}

func (j *jobOfCall) arguments(c *codec) {
	c.text(&j.id)
	c.place(&j.record)
}

func (j *jobOfCall) results(c *codec) { c.place(&j.job) }

func (j *jobOfCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	if err == nil {
		j.job, err = q.Intake.JobOf(ctx, j.id, j.record)
	}
	return err
}

func (in intake) TicketAt(ctx context.Context, at ledger.Place) (wait.Ticket, error) {
	request := ticketCall{at: at}
	err := in.client.read(ctx, in.queue, &request)
	return request.ticket, err
}

type ticketCall struct {
	at ledger.Place

	ticket wait.Ticket
}

func (t *ticketCall) arguments(c *codec) { c.place(&t.at) }

func (t *ticketCall) results(c *codec) { c.ticket(&t.ticket) }

func (t *ticketCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	if err == nil {
		t.ticket, err = q.Waits.TicketAt(ctx, t.at)
	}
	return err
}

// ReadReplacements skips the round trip if the queue had only one partition at the last Announce.
func (in intake) ReadReplacements(ctx context.Context) error {
	if hasOne, _ := in.client.onePartition.Load(in.queue); hasOne == true {
		return nil
	}
	return in.client.read(ctx, in.queue, &readReplacementsCall{})
}

type readReplacementsCall struct{ noResults }

func (*readReplacementsCall) arguments(*codec) {}

func (*readReplacementsCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	if err != nil {
		return err
	}
	return q.Intake.ReadReplacements(ctx)
}

// Announce implements backend.Intake.
func (in intake) Announce(ctx context.Context, id string, record ledger.Place, kinds []string) error {
	c := in.client
	request := announceCall{id: id, record: record, kinds: kinds}
	switch err := c.write(ctx, in.queue, &request, c.isBrief); {
	case errors.Is(err, kafka.ErrInvalidRecord):
		return err
	case err != nil:
		c.logger.Warn(client.WarnUnannounced, "queue", in.queue, "id", id, "error", err)
	default:
		c.onePartition.Store(in.queue, request.hasOnePartition)
	}
	return nil
}

type announceCall struct {
	id     string
	record ledger.Place
	kinds  []string

	hasOnePartition bool
}

func (a *announceCall) arguments(c *codec) {
	c.text(&a.id)
	c.place(&a.record)
	list(c, &a.kinds, (*codec).text)
}

func (a *announceCall) results(c *codec) { c.flag(&a.hasOnePartition) }

func (a *announceCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	if err != nil {
		return err
	}
	a.hasOnePartition = q.Intake.HasOnePartition()
	return q.Intake.Announce(ctx, a.id, a.record, a.kinds)
}
