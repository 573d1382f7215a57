package keeper

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// setting is one of meta.QueueSettings.
type setting struct {
	name   string
	number int64
	text   string
}

func (c *codec) setting(s *setting) {
	c.text(&s.name)
	c.require(s.index() >= 0)
	number(c, &s.number)
	c.text(&s.text)
}

// index returns the setting's index in meta.QueueSettings, or -1.
func (s *setting) index() int {
	return slices.IndexFunc(meta.QueueSettings, func(known meta.Setting) bool { return known.Name == s.name })
}

type settingsHolder interface {
	*stream.QueueConfig | *stream.QueueInfo
}

// settingsOf returns the settings that are set.
func settingsOf[T settingsHolder](holder T) (settings []setting) {
	for _, s := range meta.QueueSettings {
		value := setting{name: s.Name, number: s.Number(holder)}
		if s.IsTopic {
			value.text = s.Text(holder)
		}
		if value.number != 0 || value.text != "" {
			settings = append(settings, value)
		}
	}
	return settings
}

func applySettings[T settingsHolder](holder T, settings []setting) {
	for _, s := range settings {
		meta.QueueSettings[s.index()].Set(holder, s.number, s.text)
	}
}

// Limits of what a worker can make the keeper store.
const (
	maxWorkerID = 64
	maxTopics   = 1000
)

// newWorkerID returns an id that includes the process id and the host name, so that an operator can find the process. A keeper on
// Kafka knows no addresses. The random part comes first, since a timeline keeps only the beginning.
func newWorkerID() string {
	host, _ := os.Hostname() // the random part is enough to tell workers apart
	return fmt.Sprintf("%.13s-%d@%.36s", rand.Text(), os.Getpid(), host)
}

// openCall opens a session. It also declares the kinds, so that no take finds a reopened session without them.
type openCall struct {
	worker         string
	rejoins        bool // see member.Options
	defersSettings bool
	config         stream.QueueConfig
	settings       []setting
	declared       declaration
	noResults
}

func (o *openCall) arguments(c *codec) {
	c.text(&o.worker)
	c.flag(&o.rejoins)
	c.flag(&o.defersSettings)
	list(c, &o.config.Topics, (*codec).text)
	c.flag(&o.config.Prioritize)
	c.float(&o.config.Rate)
	c.text(&o.config.FromGroup)
	number(c, &o.config.MaxRunTime)
	list(c, &o.settings, (*codec).setting)
	c.declaration(&o.declared)
}

func (o *openCall) serve(ctx context.Context, in *incoming) error {
	switch {
	case o.worker == "" || len(o.worker) > maxWorkerID:
		return errMalformed
	case len(o.config.Topics) > maxTopics:
		return fmt.Errorf("%w: a queue in another process can have at most %d Topics", kafka.ErrInvalidConfig, maxTopics)
	}
	o.config.Group = in.queueName
	applySettings(&o.config, o.settings)
	if q, err := in.queue(); err == nil && o.rejoins && !o.defersSettings && o.config.DeadLetter != "" {
		stored, _ := q.Use()
		o.config.DeadLetter = stored.DeadLetter // the worker's may have been deleted since
	}
	options := member.Options{
		External: &member.External{ID: o.worker, ClientID: in.ClientID, Host: in.Host},
		Rejoins:  o.rejoins, DefersSettings: o.defersSettings,
	}
	member, err := in.host.JoinQueue(ctx, o.config, options)
	if err != nil {
		return err
	}
	member.Queue().Intake.ExpectExternalProducers()
	return in.addSession(sessionKey{in.queueName, o.worker}, member, o.declared)
}

// adoptCall applies a session's deferred settings to the queue. A take would apply them too, but its reply may never come.
type adoptCall struct {
	worker string
	noResults
}

func (a *adoptCall) arguments(c *codec) { c.text(&a.worker) }

func (a *adoptCall) serve(ctx context.Context, in *incoming) error {
	session, err := in.session(a.worker)
	if err != nil {
		return err
	}
	if err := session.member.StoreDeferred(ctx); err != nil {
		return err
	}
	return in.broker.Remote.Await(ctx)
}

// watchCall keeps a session alive, and returns early if the worker should renew its leases to learn which job was cancelled.
type watchCall struct {
	worker string

	isInterrupted bool
}

func (w *watchCall) arguments(c *codec) { c.text(&w.worker) }
func (w *watchCall) results(c *codec)   { c.flag(&w.isInterrupted) }

func (w *watchCall) serve(ctx context.Context, in *incoming) error {
	session, err := in.session(w.worker)
	if err != nil {
		return err
	}
	select {
	case <-session.interrupted:
		w.isInterrupted = true
	case <-time.After(in.slowed(watchTime)):
	case <-ctx.Done():
	}
	return nil
}

// leaveCall ends a session.
type leaveCall struct {
	worker string
	noResults
}

func (l *leaveCall) arguments(c *codec) { c.text(&l.worker) }

func (l *leaveCall) serve(ctx context.Context, in *incoming) error {
	in.removeSession(sessionKey{in.queueName, l.worker})
	if q, err := in.queue(); err == nil {
		return q.Flush(ctx) // or the next keeper would wait for the worker to rejoin
	}
	return nil
}
