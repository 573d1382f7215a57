package torture

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/stream"
)

// habits are what a run shows of the way in which a service works.
type habits struct {
	joinsGroup     bool
	unacknowledged []string // the topics to which it produces with acks=0
	// committed has the offsets of its group at the end of the run. Some services never commit the last records of their input.
	committed map[stream.TopicPartition]int64
	// startLevels are the levels at which it gets its first input. Before that it may be in no group.
	startLevels map[Series]int64
	// commitDelay is the longest rest that a commit has ended.
	commitDelay time.Duration
	// writeDelay is the longest rest that a record of the output or a call of Do has ended.
	writeDelay time.Duration
}

// isUnacknowledged reports whether the steps of a series are Produce requests with acks=0.
func (h habits) isUnacknowledged(series Series) bool {
	return series.Step == stepProduce && slices.Contains(h.unacknowledged, series.Name)
}

// merge returns what two clean runs have both shown.
func (h habits) merge(other habits) habits {
	merged := habits{
		joinsGroup:     h.joinsGroup && other.joinsGroup,
		unacknowledged: slices.Concat(h.unacknowledged, other.unacknowledged),
		committed:      map[stream.TopicPartition]int64{},
		startLevels:    map[Series]int64{},
		commitDelay:    max(h.commitDelay, other.commitDelay),
		writeDelay:     max(h.writeDelay, other.writeDelay),
	}
	for _, levels := range []map[Series]int64{h.startLevels, other.startLevels} {
		for series, level := range levels {
			merged.startLevels[series] = max(merged.startLevels[series], level)
		}
	}
	for tp, offset := range h.committed {
		merged.committed[tp] = min(offset, other.committed[tp])
	}
	return merged
}

// joins reports whether a request makes its sender a member of a group, or keeps it one with the newer protocol.
func joins(request intercept.Request) bool {
	return request.Kind == intercept.JoinGroup || request.Kind == intercept.ConsumerGroupHeartbeat
}

// prepareGroups commits offset 0 in the input for each group that the service uses, before its first request for that group. The service
// then finds its input as it would in production, also if it starts at the end of a partition in which it has no offset.
func (r *run) prepareGroups(request intercept.Request) error {
	if !joins(request) && request.Kind != intercept.OffsetFetch && request.Kind != intercept.OffsetCommit {
		return nil
	}
	r.preparing.Lock()
	defer r.preparing.Unlock()
	for _, group := range request.Groups {
		if slices.Contains(r.usedGroups(), group) {
			continue
		}
		start := stream.Offsets{}
		for tp := range r.inputEnds {
			start[tp] = stream.OffsetMetadata{LeaderEpoch: -1}
		}
		if err := r.eng.Admin().SetOffsets(context.Background(), group, start); err != nil {
			return fmt.Errorf("prepare the group %q: %w", group, err)
		}
		r.mu.Lock()
		r.groups = append(r.groups, group)
		r.mu.Unlock()
	}
	return nil
}

func (r *run) usedGroups() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.groups)
}

// noteArrival notes a request or a call of Do before it has an effect. It returns the kind of the run's fault if that comes here, or "".
func (r *run) noteArrival(in *Instance, e *event) Kind {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.step != stepDo {
		r.noteRequest(in, e.request)
	}
	if e.step == "" {
		return ""
	}

	raised := r.raiseLevels(e)
	// Some clients commit the same offsets at each interval, which would crowd out the other events.
	isRoutine := e.step == stepCommit && len(raised) == 0 && r.lastCommit != nil && r.lastCommit.outcome == succeeded
	if !isRoutine {
		r.trace(in, e)
	}
	if e.step == stepCommit {
		r.lastCommit = e
	}
	if len(raised) > 0 {
		r.noteProgress(e)
	}
	if r.fault == nil || r.phase != beforeFault || !slices.Contains(raised, r.fault.Series) || r.levels[r.fault.Series] < r.fault.Mark {
		return ""
	}
	if r.fault.Kind.movesPartitions() && len(in.members) == 0 { // there is nothing to take away yet
		return ""
	}
	e.isFault = true
	r.phase, r.victim = inFault, in
	return r.fault.Kind
}

// noteRequest notes what a request of any kind tells about its instance. mu is held.
func (r *run) noteRequest(in *Instance, request intercept.Request) {
	if !in.hasConnected && !r.isReading {
		r.noteActivity()
	}
	in.hasConnected, r.hasConnected = true, true
	if request.TransactionalID != "" {
		in.txnIDs[request.TransactionalID] = true
	}
	if request.Kind == intercept.Fetch && in.isAlive() && !r.isReading {
		r.isReading = true
		r.noteActivity()
	}
	if joins(request) {
		in.hasJoined, r.habits.joinsGroup = true, true
	}
	namesInput := slices.ContainsFunc(request.Topics, r.isInput)
	if r.group == "" && namesInput && len(request.Groups) == 1 {
		r.group = request.Groups[0]
	}
	if request.IsUnacknowledged {
		for _, topic := range request.Topics {
			if !slices.Contains(r.habits.unacknowledged, topic) {
				r.habits.unacknowledged = append(r.habits.unacknowledged, topic)
			}
		}
	}
}

func (r *run) isInput(topic string) bool {
	_, ok := r.inputEnds[stream.TopicPartition{Topic: topic}]
	return ok
}

// offsetKey is a partition in a series of commits.
type offsetKey struct {
	Series
	stream.TopicPartition
}

// raiseLevels counts a step in its series, and returns those whose level it has raised. mu is held.
func (r *run) raiseLevels(e *event) (raised []Series) {
	gains := map[Series]int64{}
	switch e.step {
	case stepProduce:
		for _, record := range e.request.Records {
			gains[Series{stepProduce, record.Topic}]++
		}
	case stepCommit, stepTxnCommit:
		for _, group := range e.request.Groups {
			for _, p := range e.request.Offsets {
				key := offsetKey{Series{e.step, group}, p.TopicPartition}
				gains[key.Series] += max(p.Offset-r.highestOffsets[key], 0)
				r.highestOffsets[key] = max(p.Offset, r.highestOffsets[key])
			}
		}
	case stepEndTxn:
		if e.request.IsCommit {
			series := Series{Step: stepEndTxn}
			gains[series] = r.sentInTxns - r.levels[series]
		}
	case stepDo:
		gains[Series{Step: stepDo}] = 1
	}

	for series, gain := range gains {
		if gain == 0 {
			continue
		}
		r.marks[series] = append(r.marks[series], r.levels[series]+1)
		r.levels[series] += gain
		raised = append(raised, series)
		if e.step != stepEndTxn && e.request.TransactionalID != "" {
			r.sentInTxns += gain
		}
	}
	return raised
}

// noteProgress notes a step that has raised a level. mu is held.
func (r *run) noteProgress(e *event) {
	isOutput := func(topic string) bool { return slices.Contains(r.config.Outputs, topic) }
	switch {
	case e.step == stepProduce && !slices.ContainsFunc(e.request.Topics, isOutput):
		return // a service may write metrics or heartbeats for ever
	case e.step != stepProduce && e.step != stepDo:
		if e.step != stepEndTxn && !r.isAboutWork(e.request.Topics) {
			return
		}
		r.habits.commitDelay = max(r.habits.commitDelay, r.rest())
		r.exitsInARow = 0
	default:
		r.habits.writeDelay = max(r.habits.writeDelay, r.rest())
	}
	r.noteActivity()
}

// isAboutWork reports whether a fetch or a commit in these topics is a sign of work. A service may read its own heartbeats for ever, so
// other topics count only until it has committed its input. mu is held.
func (r *run) isAboutWork(topics []string) bool {
	return !r.status.hasCommitted || slices.ContainsFunc(topics, r.isInput)
}

// noteOutcome notes what has become of a request or a call of Do.
func (r *run) noteOutcome(in *Instance, e *event, answer intercept.Answer, isAnswered bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case answer.Code != 0:
		e.outcome, e.code = refused, answer.Code
	case isAnswered:
		e.outcome = succeeded
	default:
		e.outcome = responseLost
	}
	if e.step != "" {
		r.changes++
	}

	if joins(e.request) {
		for _, group := range e.request.Groups {
			in.members[member{group, e.request.MemberID}] = true
			in.members[member{group, answer.MemberID}] = true
		}
	}
	if len(answer.Delivered) > 0 && isAnswered {
		r.noteDelivery(in, answer.Delivered)
	}
}

// noteDelivery notes the records that a Fetch has got. mu is held.
func (r *run) noteDelivery(in *Instance, ends []intercept.Position) {
	var topics []string
	for _, p := range ends {
		r.delivered[p.TopicPartition] = max(r.delivered[p.TopicPartition], p.Offset)
		topics = append(topics, p.Topic)
	}
	if r.habits.startLevels == nil && slices.ContainsFunc(topics, r.isInput) {
		r.habits.startLevels = maps.Clone(r.levels)
	}
	if r.isAboutWork(topics) {
		r.remark(in, "Fetch up to "+describeOffsets(ends))
		r.noteActivity()
	}
}

// endStep notes the end of a step, and with it that of a fault which has come there.
func (r *run) endStep(e *event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.isFault {
		r.phase = afterFault
		r.noteActivity()
	}
}

// noteExit notes that an instance has ended by itself. mu is held.
func (r *run) noteExit(in *Instance, err error) {
	r.exitsInARow++
	r.lastExit = err
	if err != nil {
		r.remark(in, fmt.Sprintf("exits: %.200s", err))
		r.noteDeath()
		return
	}
	// A service may exit whenever it has nothing to do. Its next start is then no sign of work.
	r.remark(in, "exits")
	r.isReading = r.isReading || in.hasConnected
}

// noteDeath notes that an instance has crashed or has failed. mu is held.
func (r *run) noteDeath() {
	if len(r.living()) == 0 {
		r.isReading = false
	}
	r.noteActivity()
}

// noteActivity ends the service's rest. mu is held.
func (r *run) noteActivity() {
	r.lastActive = r.clock.now()
	r.activities++
}

// rest returns for how long the service has neither got nor written a record, nor committed anything new. mu is held.
func (r *run) rest() time.Duration { return r.clock.now() - r.lastActive }

// trace adds an event. mu is held.
func (r *run) trace(in *Instance, e *event) {
	e.index = len(r.events)
	e.at, e.instance = time.Since(r.began), in.number
	r.events = append(r.events, e)
}

// remark adds an event that is no step. mu is held.
func (r *run) remark(in *Instance, text string) { r.trace(in, &event{remark: text}) }
