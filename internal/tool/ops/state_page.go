package ops

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// SurveyProcessors describes processors wherever they run. For one that has no instance in the program, it reads
// the last checkpoint and asks the group.
var SurveyProcessors = defineOnBackend("processors.survey", ReadLogs, surveyProcessors)

// SurveyRequest selects one processor by its Name, or else a Window of all.
type SurveyRequest struct {
	Name   string `json:"name,omitzero"`
	Window Window `json:"window,omitzero"`
	// Where the group does not tell the lag of the named processor, its state does. LoadsSmall allows reading that if it is quick, and
	// LoadsAny at any size.
	LoadsSmall bool `json:"loads_small,omitzero"`
	LoadsAny   bool `json:"loads_any,omitzero"`
}

// ProcessorSurvey is the result of SurveyProcessors.
type ProcessorSurvey struct {
	Now        int64              `json:"now"` // in ms since 1970
	All        int                `json:"all"` // also those outside the window
	Processors []ProcessorSummary `json:"processors"`
}

// surveyTime is how long a survey waits for the checkpoints and the groups.
const surveyTime = 2 * time.Second

func surveyProcessors(ctx context.Context, b backendClient, req SurveyRequest, out Out[ProcessorSurvey]) error {
	metrics := b.processorMetrics(ctx)
	names, err := b.processorNames(ctx, req.Name, metrics.Processors)
	if err != nil {
		return err
	}
	survey := ProcessorSurvey{Now: b.now().UnixMilli(), All: len(names)}
	names = Within(req.Window, names)
	survey.Processors = make([]ProcessorSummary, len(names))

	limited, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	var asking sync.WaitGroup
	for i, name := range names {
		asking.Go(func() { survey.Processors[i] = b.surveyProcessor(limited, name, &metrics) })
	}
	asking.Wait()
	if req.Name != "" && len(names) == 1 {
		p := &survey.Processors[0]
		b.addLagsOfShards(ctx, p) // also if their commits have used up the time
		mayLoad := req.LoadsAny || (req.LoadsSmall && p.IsQuickToRead())
		if mayLoad && p.Lag == nil && !p.TakesPart() {
			b.addLagOfState(limited, p)
		}
	}
	return out.Send(survey)
}

// processorMetrics returns the metrics of the program's processors, and for an engine also those of the groups.
func (b backendClient) processorMetrics(ctx context.Context) stream.Metrics {
	if b.engine != nil {
		return b.engine.Metrics()
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	return stream.Metrics{Processors: client.ProcessorMetrics[stream.ProcessorMetrics](ctx, internals.ProcessorsOf(b.client))}
}

// processorNames returns the names of all processors, or only name if that is set. One of the program counts even without a state topic.
func (b backendClient) processorNames(ctx context.Context, name string, own map[string]stream.ProcessorMetrics) ([]string, error) {
	if name == "" {
		names, err := look.Names(ctx, b.client)
		names = slices.AppendSeq(names, maps.Keys(own))
		slices.Sort(names)
		return slices.Compact(names), err
	}
	if _, isOwn := own[name]; isOwn {
		return []string{name}, nil
	}
	_, err := b.stateTopic(ctx, name)
	return []string{name}, err
}

func (b backendClient) surveyProcessor(ctx context.Context, name string, metrics *stream.Metrics) ProcessorSummary {
	p := ProcessorSummary{Name: name, IsAbsent: true}
	if m, isOwn := metrics.Processors[name]; isOwn {
		p = summarizeProcessor(name, m)
	}
	if group, isKnown := b.groupOfProcessor(ctx, name, metrics); isKnown {
		p.addGroup(group)
	}
	if p.IsAbsent {
		b.surveyAbsent(ctx, &p)
	} else if len(p.Shards) > 0 {
		b.surveyShards(ctx, &p)
	}
	return p
}

// groupOfProcessor returns the members and the lags of a processor's group. They are not known beside a program that cannot be asked,
// or to a client that may only read the state.
func (b backendClient) groupOfProcessor(ctx context.Context, name string, metrics *stream.Metrics) (_ stream.GroupMetrics, isKnown bool) {
	if b.engine != nil {
		return metrics.Groups[name], !internals.Broker(b.engine).LockedByOther()
	}
	infos, err := b.client.Admin().Groups(ctx, name)
	if err != nil {
		return stream.GroupMetrics{}, errors.Is(err, stream.ErrUnknownGroup)
	}
	group := stream.GroupMetrics{Members: len(infos[0].Members), Topics: map[string]stream.LagMetrics{}}
	for tp, lag := range infos[0].Lag {
		group.Lag += lag.Records
		group.Topics[tp.Topic] = stream.LagMetrics{Lag: group.Topics[tp.Topic].Lag + lag.Records}
	}
	return group, true
}

func (p *ProcessorSummary) addGroup(group stream.GroupMetrics) {
	p.Members = &group.Members
	if p.Lag == nil && len(group.Topics) > 0 {
		p.Lag = &group.Lag
	}
	for topic, lag := range group.Topics {
		if topic != p.LateTopic() { // a processor without inputs subscribes to that
			p.input(topic).Lag = &lag.Lag
		}
	}
}

// addLagOfState takes the lag from the positions in the state. After an error the lag stays unknown; reading the entries reports the cause.
func (b backendClient) addLagOfState(ctx context.Context, p *ProcessorSummary) {
	ctx, cancel := context.WithTimeout(ctx, surveyTime/2)
	defer cancel()
	var positions []look.Position
	err := b.withState(ctx, p.Name, silent{}, func(s *look.Snapshot) (err error) {
		positions, err = s.Positions(ctx)
		return err
	})
	if err != nil {
		return
	}

	byTopic := map[string]int64{}
	byPartition := map[int32]int64{}
	for _, at := range positions {
		ends, err := b.client.Admin().EndOffsets(ctx, at.TopicPartition)
		if err != nil && !errors.Is(err, stream.ErrUnknownTopic) { // beside a program, a partition without records is unknown
			return
		}
		lag := max(ends[at.TopicPartition].Offset-at.Offset, 0)
		byTopic[at.Topic] += lag
		byPartition[at.Partition] += lag
	}
	p.divideLag(byPartition)
	p.Lag = new(int64(0))
	for topic, lag := range byTopic {
		p.input(topic).Lag = &lag
		*p.Lag += lag
	}
}

// input returns the element of Inputs for a topic, which it adds if needed.
func (p *ProcessorSummary) input(topic string) *InputSummary {
	i, isListed := slices.BinarySearchFunc(p.Inputs, topic, func(in InputSummary, topic string) int { return strings.Compare(in.Topic, topic) })
	if !isListed {
		p.Inputs = slices.Insert(p.Inputs, i, InputSummary{Topic: topic})
	}
	return &p.Inputs[i]
}

func (p *ProcessorSummary) addCheckpoint(c form.Checkpoint, err error) {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		p.Error = "its last commit could not be read within " + surveyTime.String() + ": the state topic is offline, or a transaction is open there"
		return
	case err != nil:
		p.Error = err.Error()
		return
	}
	p.LacksState = false
	p.Owner = cmp.Or(p.Owner, Text(c.Owner)) // the plan of the group is newer than a commit
	p.Keys = c.Digest.Keys
	p.Late, p.Dead = c.Late, c.Dead
	p.IsDrained = c.Clock.Drain.IsOver()
	if c.Clock.Now != form.None {
		p.Clock = &c.Clock.Now
	}
}
