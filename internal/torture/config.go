package torture

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// The defaults of Config.
const (
	DefaultMaxRuns  = 100
	DefaultQuiet    = 3 * time.Second
	DefaultPatience = time.Minute
	DefaultGrace    = 5 * time.Second
)

// Config describes a service and its test. streamtest.Service explains the fields that it shares.
type Config struct {
	// NewService is called once for each run.
	NewService func() (Service, error)
	// Input is in the topics before the service starts. A record with the Partition -1 goes to the partition of its key, or without a key
	// to the partitions in turn.
	Input       []stream.Record
	Outputs     []string
	OtherTopics []string
	Partitions  int
	Group       string

	// FirstStart and BadRecords add the faults in the input.
	FirstStart, BadRecords bool

	ExactlyOnce bool
	Ordered     bool
	Ignore      []string
	// HasCheck says that Service.Check replaces the comparison of outputs.
	HasCheck bool

	// Dependencies has the TCP address for each name. HasBefore says that Service.Before does something.
	Dependencies map[string]string
	HasBefore    bool

	// Without has the names of kinds that are left out. A name can be followed by a colon, and the one topic or group that it is for.
	Without []string
	// Only, if set, is the one fault that is tried.
	Only *plan.Fault

	MaxRuns, Parallel      int
	Quiet, Patience, Grace time.Duration

	// Server has the options of the broker.
	Server wire.Options
	// IsVirtual says that the caller is in a synctest bubble. Instances then have no port, and connect through Instance.Dial.
	// There is no second instance either: franz-go holds a mutex while it waits for another member, which stops virtual time.
	IsVirtual bool

	// Spell returns how the user writes a setting, for the advice in messages. It may have values.
	Spell func(s verdict.Setting, values ...string) string
	// Progress, if set, is called with two zeros before the clean runs, again when the faults have been planned, and after each has been
	// tried. The calls are not concurrent.
	Progress func(tried, planned int)
	// Note, if set, is told what a clean run waits for, at most every 10 s. The calls are not concurrent.
	Note func(text string)
}

// Service is the service under test, with the state that it has in one run.
type Service interface {
	// Before prepares the run. It is called once, before the other methods.
	Before(ctx context.Context) error
	// Run runs one instance until ctx ends, which is its crash or the end of the run. It may return earlier, and should do so once
	// Instance.Stopping has ended. With a second instance, it is called concurrently.
	Run(ctx context.Context, in *Instance) error
	// Check judges the state and the committed output. It may be called several times, also while an instance is at rest.
	Check(ctx context.Context, output []stream.Record) error
	// Log returns the last lines that the instances have printed, or "".
	Log() string
	// Close removes the state.
	Close() error
}

// withDefaults returns a copy of c with the defaults, or all that is wrong with c.
func (c Config) withDefaults() (Config, error) {
	c.Partitions = cmp.Or(c.Partitions, 1)
	c.MaxRuns = cmp.Or(c.MaxRuns, DefaultMaxRuns)
	c.Parallel = cmp.Or(c.Parallel, 1)
	c.Quiet = cmp.Or(c.Quiet, DefaultQuiet)
	c.Patience = cmp.Or(c.Patience, max(DefaultPatience, 3*c.Quiet))
	c.Grace = cmp.Or(c.Grace, DefaultGrace)
	c.Outputs = slices.Compact(slices.Sorted(slices.Values(c.Outputs)))
	if c.IsVirtual {
		c.Without = slices.Concat(c.Without, plan.SecondInstanceKinds)
	}

	errs := []error{c.checkDependencies()}
	refuse := func(isWrong bool, format string, args ...any) {
		if isWrong {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	name := c.Spell
	refuse(len(c.Input) == 0, "%s has no records", name(verdict.SettingInput))
	refuse(len(c.Outputs) == 0 && !c.HasCheck, "%s or %s is needed, to judge a run", name(verdict.SettingOutput), name(verdict.SettingCheck))
	refuse(c.HasCheck && (c.ExactlyOnce || len(c.Ignore) > 0), "%s replaces the comparison, so %s and %s have no effect beside it",
		name(verdict.SettingCheck), name(verdict.SettingExactlyOnce), name(verdict.SettingIgnore))
	refuse(c.Ordered && (c.HasCheck || slices.Contains(c.Ignore, "key")), "%s compares the records of each key, so it has no effect beside "+
		"%s, or if the key is ignored", name(verdict.SettingOrdered), name(verdict.SettingCheck))
	if only := c.Only; only != nil && only.Kind.IsBadRecord() {
		refuse(only.Mark > c.inputCounts()[only.Name], "the input lacks the place for %s", only.Describe())
	}
	refuse(min(c.Partitions, c.MaxRuns, c.Parallel) < 0 || min(c.Quiet, c.Patience, c.Grace) < 0, "a number or a duration is negative")
	const maxPartitions = 1000 // each run creates all of them, and looks at each many times
	refuse(c.Partitions > maxPartitions, "%s is above %d", name(verdict.SettingPartitions), maxPartitions)
	refuse(c.Patience < c.Quiet, "%s is shorter than %s", name(verdict.SettingPatience), name(verdict.SettingQuiet))
	for _, part := range c.Ignore {
		refuse(!verdict.IsPart(part), "%s has %q; want key, value, or a field of a JSON value such as value.created_at",
			name(verdict.SettingIgnore), part)
	}
	for _, entry := range c.Without {
		errs = append(errs, plan.CheckWithout(entry))
	}
	for _, topic := range c.topics() {
		errs = append(errs, kafka.CheckTopicName(topic))
	}
	for _, topic := range c.inputTopics() {
		refuse(slices.Contains(c.Outputs, topic), "the topic %q is both an input and an output", topic)
	}
	if i := slices.IndexFunc(c.Input, func(r stream.Record) bool { return int(r.Partition) >= c.Partitions }); i >= 0 {
		refuse(true, "a record of %q is for partition %d; raise %s", c.Input[i].Topic, c.Input[i].Partition, name(verdict.SettingPartitions))
	}
	return c, errors.Join(errs...)
}

func (c *Config) rules() verdict.Rules {
	return verdict.Rules{
		ExactlyOnce: c.ExactlyOnce, Ordered: c.Ordered, Ignore: c.Ignore, HasCheck: c.HasCheck, Patience: c.Patience, Spell: c.Spell,
	}
}

// inputTopics returns the topics of the input, sorted.
func (c *Config) inputTopics() (topics []string) {
	for _, r := range c.Input {
		if !slices.Contains(topics, r.Topic) {
			topics = append(topics, r.Topic)
		}
	}
	slices.Sort(topics)
	return topics
}

// topics returns all topics that exist before the service starts, sorted.
func (c *Config) topics() []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.inputTopics(), c.Outputs, c.OtherTopics))))
}
