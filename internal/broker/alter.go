package broker

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/runnelmq/runnel/internal/kafka"
)

// AlterTopic durably changes a topic's settings, which have Kafka's names. Those in set get the given values. Those in
// unset return to their defaults, and need not have been set. The change applies at once. All invalid settings are
// reported together, and then nothing changes.
func (b *Broker) AlterTopic(name string, set map[string]string, unset []string) error {
	return b.changeTopic(name, func(t *Topic) error { return b.alterTopic(t, set, unset) })
}

func (b *Broker) alterTopic(t *Topic, set map[string]string, unset []string) error {
	info := t.toMeta()
	info.Config = maps.Clone(info.Config)
	if info.Config == nil {
		info.Config = map[string]string{}
	}
	maps.Copy(info.Config, set)
	var errs []error
	for _, k := range unset {
		if _, both := set[k]; both {
			errs = append(errs, fmt.Errorf("%w: %s is both set and unset", kafka.ErrInvalidConfig, k))
			continue
		}
		delete(info.Config, k)
	}
	_, err := ParseConfig(info.Config)
	if err := errors.Join(append(errs, err)...); err != nil {
		return fmt.Errorf("topic %s: %w", t.Name(), err)
	}
	if err := b.meta.PutTopic(info); err != nil {
		return err
	}
	if err := t.configure(info.Config); err != nil {
		return err
	}
	b.cleaner.wake()
	return nil
}

// configure applies settings to the topic and its open logs.
func (t *Topic) configure(given map[string]string) error {
	if maps.Equal(given, t.Config()) {
		return nil
	}
	c, err := ParseConfig(given)
	if err != nil {
		return fmt.Errorf("topic %s: %w", t.Name(), err)
	}
	t.config.Store(&topicConfig{given, c})
	for _, p := range t.Partitions() {
		if f := p.handle.Load(); f != nil {
			f.l.Configure(c.Settings)
		}
		p.clean.markPending()
	}
	return nil
}

// DeleteRecords durably moves the log start offset to offset (-1: the log end) and removes the records before it. See
// log.Log.TrimTo.
func (p *Partition) DeleteRecords(ctx context.Context, offset int64) error {
	f, err := p.Log()
	if err != nil {
		return err
	}
	if offset == kafka.NoOffset {
		offset = f.l.EndOffset()
	}
	if offset < 0 || offset > f.l.EndOffset() {
		return fmt.Errorf("%s: %w: offset %d, the log ends at %d", p.tp, kafka.ErrOffsetOutOfRange, offset, f.l.EndOffset())
	}
	if err := f.WaitDurable(ctx, offset); err != nil { // before beginWriteCall, so that Close does not wait
		return err
	}
	if err := p.b.beginWriteCall(); err != nil {
		return err
	}
	defer p.b.endCall()
	err = f.explainClosed(f.l.TrimTo(ctx, offset))
	p.clean.trimmed.Store(true)
	p.clean.pending.Store(true)
	p.b.cleaner.wake()
	return kafka.Storage(err)
}
