package ops

import (
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// ProcessorSummary is what an instance of a processor reports.
type ProcessorSummary struct {
	Name      string `json:"name"`
	IsOwner   bool   `json:"is_owner"`
	Owner     Text   `json:"owner,omitzero"`
	IsLoading bool   `json:"loading"`
	IsDrained bool   `json:"drained,omitzero"`
	LoadLeft  int64  `json:"load_left"`
	Error     string `json:"error,omitzero"`

	IsReader bool `json:"reader,omitzero"`
	// These are set only by SurveyProcessors.
	IsAbsent bool `json:"absent,omitzero"`  // the program has no instance of it
	Members  *int `json:"members,omitzero"` // of its group; nil: unknown

	Lag   *int64 `json:"lag"`   // nil: unknown
	Clock *int64 `json:"clock"` // in ms since 1970; nil: there has been no record
	Keys  int64  `json:"keys"`
	Late  int64  `json:"late"`
	Dead  int64  `json:"dead"`

	Inputs []InputSummary `json:"inputs,omitzero"` // sorted by topic

	Stuck     *StuckCall      `json:"stuck,omitzero"`
	Holding   []HeldPartition `json:"holding,omitzero"` // without those in Awaited
	Awaited   []HeldPartition `json:"awaited,omitzero"`
	Unhandled []Text          `json:"unhandled,omitzero"`

	// Shards has the same for each shard, without a Name. One of which the program has no copy IsAbsent.
	Shards []ProcessorSummary `json:"shards,omitzero"`
	// LacksState says that the clock and the counts of the shard, or of one of the Shards, have not been read.
	LacksState bool `json:"lacks_state,omitzero"`
}

// InputSummary says how far one input of a processor has come in event time.
type InputSummary struct {
	Topic        string `json:"topic"`
	Newest       *int64 `json:"newest"` // in ms since 1970; nil: no event is known
	BehindMillis int64  `json:"behind_ms"`
	Slowest      int32  `json:"slowest_partition"`
	Lag          *int64 `json:"lag,omitzero"` // set only by SurveyProcessors; nil: unknown
}

// StuckCall is the record, window or timer whose handler fails or does not return.
type StuckCall struct {
	Name   string `json:"name"`
	Millis int64  `json:"for_ms"`
	Error  string `json:"error"`

	Topic     string `json:"topic,omitzero"` // "": it is no record
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
}

// HeldPartition is a partition that a processor waits for.
type HeldPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
}

func (p ProcessorSummary) DeadTopic() string { return p.Name + kafka.DeadTopicSuffix }
func (p ProcessorSummary) LateTopic() string { return p.Name + kafka.LateTopicSuffix }

// KnowsState reports whether the clock and the counts have been read.
func (p ProcessorSummary) KnowsState() bool {
	return !p.LacksState && (p.Keys > 0 || (!p.IsLoading && p.Error == ""))
}

// TakesPart reports whether the program has an instance that is the owner, or could become it.
func (p ProcessorSummary) TakesPart() bool { return !p.IsAbsent && !p.IsReader }

// HasLoaded reports whether an instance in the program has the state, so that reading it needs no copy.
func (p ProcessorSummary) HasLoaded() bool {
	lacksShard := slices.ContainsFunc(p.Shards, func(shard ProcessorSummary) bool { return shard.IsAbsent })
	return !p.IsAbsent && !lacksShard && !p.IsLoading && p.Error == ""
}

// smallState is the most keys of a state that is loaded without being asked for.
const smallState = 50_000

// IsQuickToRead reports whether the state is loaded, or is known to be small.
func (p ProcessorSummary) IsQuickToRead() bool {
	return p.HasLoaded() || (!p.IsLoading && p.KnowsState() && p.Keys <= smallState)
}

// Trouble returns one word for the problem that needs an operator, or "" if there is none.
func (p ProcessorSummary) Trouble() string {
	switch {
	case p.Error != "":
		return "failing"
	case p.Stuck != nil:
		return "stuck"
	}
	return ""
}

// ProcessorTrouble returns the Trouble of the first processor that has any, or "".
func (o Overview) ProcessorTrouble() string {
	for _, p := range o.Processors {
		if trouble := p.Trouble(); trouble != "" {
			return trouble
		}
	}
	return ""
}

func summarizeProcessors(byName map[string]stream.ProcessorMetrics) (processors []ProcessorSummary) {
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		processors = append(processors, summarizeProcessor(name, byName[name]))
	}
	return processors
}

func summarizeProcessor(name string, m stream.ProcessorMetrics) ProcessorSummary {
	p := ProcessorSummary{
		Name: name, IsOwner: m.IsOwner, IsReader: m.IsReader, Owner: Text(m.Owner), IsLoading: m.IsLoading, LoadLeft: m.LoadLeft,
		Keys: m.Keys, Late: m.Late, Dead: m.Dead, Unhandled: asTexts(m.Unhandled), IsDrained: m.IsDrained, Inputs: summarizeInputs(m.Inputs),
	}
	if m.Err != nil {
		p.Error = m.Err.Error()
	}
	if m.Lag >= 0 && !m.IsReader {
		p.Lag = &m.Lag
	}
	if !m.Clock.IsZero() {
		p.Clock = new(m.Clock.UnixMilli())
	}
	if m.StuckErr != nil {
		p.Stuck = &StuckCall{
			Name: m.Stuck, Millis: time.Since(m.StuckSince).Milliseconds(), Error: m.StuckErr.Error(),
			Topic: m.StuckIn.Topic, Partition: m.StuckIn.Partition, Offset: m.StuckOffset,
		}
	}
	for _, tp := range m.Holding {
		if slices.Contains(m.Awaited, tp) {
			p.Awaited = append(p.Awaited, HeldPartition{tp.Topic, tp.Partition})
		} else {
			p.Holding = append(p.Holding, HeldPartition{tp.Topic, tp.Partition})
		}
	}
	for _, shard := range m.Shards {
		summary := summarizeProcessor("", shard)
		summary.IsAbsent = shard.IsElsewhere
		summary.LacksState = shard.IsElsewhere
		p.Shards = append(p.Shards, summary)
	}
	if len(p.Shards) > 0 {
		p.sumShards()
	}
	return p
}

func summarizeInputs(byTopic map[string]stream.InputMetrics) (inputs []InputSummary) {
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		m := byTopic[topic]
		input := InputSummary{Topic: topic, BehindMillis: m.Behind.Milliseconds(), Slowest: m.Slowest}
		if !m.Newest.IsZero() {
			input.Newest = new(m.Newest.UnixMilli())
		}
		inputs = append(inputs, input)
	}
	return inputs
}
