package state

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

const (
	defaultIdle = time.Minute
	maxAddress  = 1024
)

// Config configures New and NewShards. Only Name is required.
type Config struct {
	// Name names the processor's consumer group, and is part of the names of its topics (application.id). It has letters, digits, '.',
	// '_' and '-'. A new Name starts without state, from the oldest records. To rename a processor, see Import.
	Name string
	// Dir is the directory of the cache (state.dir); "": the state is in memory. With a cache, a start reads only what is new, and the
	// state may be larger than the memory. The cache may be deleted while the processor is stopped. Processors with different names can
	// share a directory, but instances of one name cannot. Keep it outside an engine's directory, where it could be mistaken for data.
	// If the state topic has lost what the cache has, the cache is kept aside as <Name>.kept, and the processor logs how to get it back.
	//
	// After a second loss, the earlier cache becomes <Name>.kept-earlier, unless a larger one is there. An instance deletes a kept
	// cache once all of it has been imported, or when another instance calls Erase. While the topic cannot be loaded, the cache waits
	// as <Name>.previous. If the disk has no room for two caches, one is kept only while the topic is empty.
	//
	// A cache on the engine's disk leaves three eighths of the engine's reserve free (stream.Options.MinFree), up to 256 MiB. One that
	// keeps running out of space is rebuilt without its old values, and View and Update can fail meanwhile. On a cluster, the rebuild may
	// have to wait for the topic's compaction. So give a cache room for several times the state. After such a rebuild, the reserve
	// grows by the size of the cache, up to 256 MiB, until Run returns.
	Dir string
	// Idle is how long the input must be quiet before the clock advances by itself; 0: 1 minute; negative: it never does. The clock then
	// advances by the real time since the last record was handled, and after an hour by the real time since that record's Timestamp,
	// but never past the wall clock. While timers are pending, it jumps straight to the wall clock if an Update has set a timer since
	// that record's time. Dead letters, records that do not move the clock for lack of a time, and records that are older than an
	// earlier one do not count as input here. After a start or an outage, Idle must pass again. The timers that an instance without
	// handlers sets cause no jump.
	Idle time.Duration
	// MaxAttempts is how often a handler may fail before its record, window or timer becomes a dead letter; 0: no limit, so totals stay
	// exact. The pause between attempts doubles from 100 ms to 30 s. After stream.RetryAfter it is at least that delay. A stream.Snooze
	// uses no attempt. A restart counts from 0 again.
	MaxAttempts int
	// Address tells other instances where to reach this one while it is the owner; see NotOwnerError (application.server). It is any
	// text of up to 1024 bytes.
	Address string
	// Topic is passed to Admin.EnsureTopic for each Input. An input that has more partitions keeps them.
	Topic stream.TopicConfig
	// Producer configures the producers of the output and of Input.Send. It must have no Name, no TransactionalID, and not AcksNone.
	// Its interceptors do not see the records of the state.
	Producer stream.ProducerConfig
	// Logger gets failures, dead letters and the progress of a long load, each at most ten times a minute.
	// Default: warnings and errors go to slog.Default.
	Logger *slog.Logger
	// Strict makes a dead letter of each record whose Input.Time is zero, or that has neither an Input.Time nor a Timestamp. Set it
	// if such a record is a producer's mistake. A tombstone is handled either way.
	Strict bool
	// ReadOnly makes the instance a reader (goka's View), which follows the state that another instance writes. It joins no group,
	// creates and writes no topic, and calls no handler. It works on an engine with stream.Options.ReadOnly, also beside a running program.
	//
	// View, Wait and CatchUp work, and wait until the processor has a state. Update, Erase, Drain and Input.Send return
	// stream.ErrReadOnly. A reader has its own files in Dir.
	//
	// A reader from New shows any number of shards as one state, each at an instant of its own. If several shards have a key, Scan yields
	// it for each, and Get fails unless the values are equal.
	ReadOnly bool
	// Partitioner is how the producers of all inputs place their keys, which gives each key its shard; nil: stream.KeyPartitioner. For
	// librdkafka, use stream.CRC32Partitioner, and for sarama stream.FNV1aPartitioner. One of your own must take a hash of the key modulo
	// the partitions. It also places what Input.Send and the handlers produce to an input.
	Partitioner stream.Partitioner
	// NoImportWait lets an old record close a window or fire a timer at once. By default, a record that arrives over 5 s after its
	// time may be part of an import, so it first gives the empty partitions half a second for their batches. Set this in a test with
	// fixed times that sends one record after the other. An import into several partitions must then end before Run.
	NoImportWait bool
	// NoClockWait keeps the processor working after a wrong wall clock has moved its clock over an hour into the future. Until the wall
	// clock gets there, timers can fire at the wrong time, and records can be late for their windows. By default, a processor with
	// windows or timers handles no input meanwhile.
	NoClockWait bool
}

// Validate reports all invalid settings at once. The error matches stream.ErrInvalidConfig.
func (c *Config) Validate() error {
	producer := c.Producer
	producer.TransactionalID = cmp.Or(producer.TransactionalID, "set by the processor")
	errs := []error{c.Topic.Validate(), producer.Validate(), fault.CheckName(c.Name)}
	if c.MaxAttempts < 0 {
		errs = append(errs, fault.Invalid("MaxAttempts is %d", c.MaxAttempts))
	}
	if len(c.Address) > maxAddress {
		errs = append(errs, fault.Invalid("Address has %d bytes, and at most %d are allowed", len(c.Address), maxAddress))
	}
	if p := &c.Producer; p.Name != "" || p.TransactionalID != "" || p.Acks == stream.AcksNone {
		errs = append(errs, fault.Invalid("Producer has a Name, a TransactionalID or AcksNone"))
	}
	return errors.Join(errs...)
}

// Processor is one instance of a processor (Kafka's KafkaStreams), or one of its Shards. It is safe for concurrent use.
//
// All methods but Run wait until Run has loaded the state, and Input.Send until it has created the topics. Once Run has returned,
// they return its error. With the context of a handler or of an Update, they return stream.ErrUnsupported at once. In all methods, a nil
// context counts as context.Background.
type Processor struct{ inner processor.Processor }

// New returns a processor. Give it its handlers, and then call Run. Errors: stream.ErrInvalidConfig.
func New(c stream.Client, config Config) (*Processor, error) {
	full, err := withDefaults(c, config)
	if err != nil {
		return nil, err
	}
	return &Processor{processor.New(c, full)}, nil
}

func withDefaults(c stream.Client, config Config) (processor.Config, error) {
	if usercode.IsNil(c) {
		return processor.Config{}, fault.Invalid("the client is nil")
	}
	config.Idle = cmp.Or(config.Idle, defaultIdle)
	config.Logger = client.LoggerOrDefault(config.Logger)
	return processor.Config(config), config.Validate()
}

// Run creates the topics that are missing, loads the state, and calls the handlers until ctx ends. It then commits the finished calls,
// and returns ctx's error. It keeps retrying through full disks and outages, and reports them to the logger and in
// stream.Metrics.Processors. After it has returned, it may be called again.
//
// Other errors:
//   - stream.ErrInvalidConfig for a wrong call of Handle or Follow, for a state topic with a retention, and for a Window whose Size,
//     Step, Months, Gap or Location has changed while windows of its name are open, and for a state that has shards;
//   - ErrPosition, and an error that asks to repeat an Import that has not finished;
//   - stream.ErrUnknownTopic if the topic of a Lookup is missing at the start, or later for 30 s;
//   - stream.ErrLocked if another instance has kept Config.Dir for 30 s, and stream.ErrStorage if the directory cannot be created;
//   - stream.ErrCorrupt if the state topic has lost records, and stream.ErrUnsupported if a later release has changed its form;
//   - stream.ErrClosed when the client is closed, and cluster.ErrAccessDenied.
func (p *Processor) Run(ctx context.Context) error { return p.inner.Run(usercode.OrBackground(ctx)) }

// View calls fn with the state at one committed instant, and returns fn's error or the first one of its reads. It sees the effect of each
// Update and Wait that has returned nil on this instance. Views run side by side, and a slow one holds up only Erase. If the
// cache fails or is replaced meanwhile, fn runs again. Other errors: stream.ErrDiskFull if there is no room for the cache;
// ErrNotOwner for a shard that another instance owns, and that this one has not loaded.
func (p *Processor) View(ctx context.Context, fn func(v *View) error) error {
	if fn == nil {
		return errNilFunction
	}
	return publicError(p.inner.View(usercode.OrBackground(ctx), func(r *tables.Reading) error { return fn(&View{r}) }))
}

// Update calls fn between two handlers, on the caller's goroutine, and commits what it has written and produced unless it returns an
// error. Update returns fn's error or nil only once everything that fn has read is committed. Concurrent calls share a transaction, and
// if the transaction is aborted, fn runs again. No handler runs while fn does, so fn should not wait for anything.
//
// After an error, fn has had no effect, unless the error matches stream.ErrOutcomeUnknown. That happens if ctx ends during the commit, or
// the instance loses the log then. Other errors: ErrNotOwner; ErrDrained; the first error of the Tx; stream.ErrDiskFull or ErrFull;
// the error of a record that its topic refuses; the error of the commit, once five commits in a row have failed.
func (p *Processor) Update(ctx context.Context, fn func(ctx context.Context, tx *Tx) error) error {
	if fn == nil {
		return errNilFunction
	}
	return publicError(p.inner.Update(usercode.OrBackground(ctx), func(ctx context.Context, c *owner.Call) error {
		return usercode.SafeError(fn(ctx, &Tx{c}))
	}))
}

// Wait returns when a View of this instance sees the effect of a record. The record must belong to an Input or a Lookup. For an Input,
// Wait also returns if the record has become a dead letter. Errors: stream.ErrInvalidConfig for a record of another topic, and for a
// receipt without an offset; ErrDrained.
func (p *Processor) Wait(ctx context.Context, receipt stream.Receipt) error {
	return p.inner.Wait(usercode.OrBackground(ctx), receipt)
}

// CatchUp returns when a View of this instance sees the effect of all records that the inputs and lookups had at the call, as after
// the import of a day's file. The last windows stay open for the records to come. It waits as long as the processor does: for a handler
// that fails, an open transaction, or an input's MaxDelay. If ctx ends, the error says what was in the way. Other errors: ErrDrained.
//
// On a reader, it also waits for each Update that was committed before the call.
func (p *Processor) CatchUp(ctx context.Context) error {
	return p.inner.CatchUp(usercode.OrBackground(ctx))
}

// Drain says that the input has ended for good, so call it after the producers have flushed. It catches up without waiting for any
// MaxDelay. It then closes all windows and fires all timers, in their order, and returns when that is committed.
// What those handlers add to windows and joins is finished too, but timers that they set never fire. Only keys that go by the wall
// clock still expire.
//
// Once it has caught up, it is final, and continues by itself after a restart or the end of ctx. Afterwards View, Erase and Drain still
// work. Input.Send and an Update that writes return ErrDrained. Records that others produce are not handled, and make Wait, CatchUp,
// Drain and the metrics report ErrDrained.
//
// Other errors: ErrNotOwner; stream.ErrInvalidConfig if the instance, a window or a timer has no handler, or if windows were left open
// because their handlers had opened later ones a hundred times over.
func (p *Processor) Drain(ctx context.Context) error {
	return publicError(p.inner.Drain(usercode.OrBackground(ctx)))
}

// Erase deletes the given keys from all tables, windows, timers and joins, and the longer keys that Key makes from them: erasing
// "ann" erases Key("ann", "x"). It waits for the input that was there at the call, whose handlers may write the keys again, and
// deletes them once more. It then removes their old values from the state topic and from this instance's cache, and returns nil only if
// none is left there. Standbys do the same for their caches once they have caught up. It may rewrite the whole state, so collect a day's
// keys for one call.
//
// If the input does not advance for a minute, Erase does the rest without it, and returns stream.ErrNotErased with the offsets that are
// left. An instance without inputs does so at once if any record is unread.
//
// It also erases the keys in a cache that this instance has kept aside; see Config.Dir. Other instances delete such a cache as a whole.
//
// The keys themselves stay in tombstones for some time. Inputs, outputs, dead letters and late records are topics of their own; see
// [the page on erasing data].
//
// A cluster compacts when its settings say so, and until then the call returns stream.ErrNotErased too. After that or any other error,
// another call does the rest. Other errors: those of Update and of stream.Engine.Compact.
//
// [the page on erasing data]: https://github.com/runnelmq/runnel/blob/main/docs/operating/erase.md
func (p *Processor) Erase(ctx context.Context, keys ...string) error {
	return publicError(p.inner.Erase(usercode.OrBackground(ctx), keys))
}
