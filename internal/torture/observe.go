package torture

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

// joins reports whether a request makes its sender a member of a group, or keeps it one with the newer protocol.
func joins(request intercept.Request) bool {
	return request.Kind == intercept.JoinGroup || request.Kind == intercept.ConsumerGroupHeartbeat
}

// prepareGroups commits offset 0 in the input for each group that the service uses, before its first request for that group. The service
// then finds its input as it would in production, also if it starts at the end of a partition in which it has no offset. A first
// start gets no offsets.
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
		for tp := range r.engine.inputEnds {
			start[tp] = stream.OffsetMetadata{LeaderEpoch: -1}
		}
		if !r.engine.isFirstStart {
			if err := r.engine.Admin().SetOffsets(context.Background(), group, start); err != nil {
				return fmt.Errorf("prepare the group %q: %w", group, err)
			}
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
func (r *run) noteArrival(in *Instance, e *verdict.Event) plan.Kind {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.Step != plan.Do {
		r.noteRequest(in, e.Request)
	}
	if e.Step == "" {
		return r.noteFirstStart(in, e)
	}

	raised := r.counter.Count(e.Step, e.Request)
	// Some clients commit the same offsets at each interval, which would crowd out the other events.
	isRoutine := e.Step == plan.Commit && len(raised) == 0 && r.lastCommit != nil && r.lastCommit.Outcome == verdict.Succeeded
	if !isRoutine {
		r.trace(in, e)
	}
	if e.Step == plan.Commit {
		r.lastCommit = e
	}
	if len(raised) > 0 {
		r.noteProgress(e)
	}
	if r.fault == nil || r.phase != beforeFault {
		return ""
	}
	if !slices.Contains(raised, r.fault.Series) || r.counter.Levels[r.fault.Series] < r.fault.Mark {
		return ""
	}
	if r.fault.Kind.MovesPartitions() && len(in.members) == 0 { // there is nothing to take away yet
		return ""
	}
	e.IsFault = true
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
	for _, p := range request.Wanted {
		if lowest, isKnown := r.lowestWanted[p.TopicPartition]; !isKnown || p.Offset < lowest {
			r.lowestWanted[p.TopicPartition] = p.Offset
		}
	}
	if joins(request) {
		in.hasJoined, r.counter.JoinsGroup = true, true
	}
	namesInput := slices.ContainsFunc(request.Topics, r.isInput)
	if r.group == "" && namesInput && len(request.Groups) == 1 {
		r.group = request.Groups[0]
	}
	if request.IsUnacknowledged {
		for _, topic := range request.Topics {
			if !slices.Contains(r.counter.Unacknowledged, topic) {
				r.counter.Unacknowledged = append(r.counter.Unacknowledged, topic)
			}
		}
	}
}

func (r *run) isInput(topic string) bool {
	_, ok := r.engine.inputEnds[stream.TopicPartition{Topic: topic}]
	return ok
}

// noteProgress notes a step that has raised a level. mu is held.
func (r *run) noteProgress(e *verdict.Event) {
	isOutput := func(topic string) bool { return slices.Contains(r.config.Outputs, topic) }
	switch {
	case e.Step == plan.Produce && !slices.ContainsFunc(e.Request.Topics, isOutput):
		return // a service may write metrics or heartbeats for ever
	case e.Step != plan.Produce && e.Step != plan.Do:
		if e.Step != plan.EndTxn && !r.isAboutWork(e.Request.Topics) {
			return
		}
		r.commitDelay = max(r.commitDelay, r.rest())
		r.exitsInARow, r.rereading = 0, rereading{}
	default:
		r.writeDelay = max(r.writeDelay, r.rest())
	}
	r.noteActivity()
}

// isAboutWork reports whether a fetch or a commit in these topics is a sign of work. A service may read its own heartbeats for ever, so
// other topics count only until it has committed its input. mu is held.
func (r *run) isAboutWork(topics []string) bool {
	return !r.status.hasCommitted || slices.ContainsFunc(topics, r.isInput)
}

// noteOutcome notes what has become of a request or a call of Do.
func (r *run) noteOutcome(in *Instance, e *verdict.Event, answer intercept.Answer, isAnswered bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case answer.Code != 0:
		e.Outcome, e.Code = verdict.Refused, answer.Code
	case isAnswered:
		e.Outcome = verdict.Succeeded
	default:
		e.Outcome = verdict.ResponseLost
	}
	if e.Step != "" {
		r.changes++
	}
	if in.isAlive() {
		r.orphans.noteAnswer(e.Request, answer.Code)
	}

	if joins(e.Request) {
		for _, group := range e.Request.Groups {
			in.members[member{group, e.Request.MemberID}] = true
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
		if r.isInput(p.Topic) && p.Offset <= r.delivered[p.TopicPartition] {
			r.rereading.note(r.clock.now())
		}
		r.delivered[p.TopicPartition] = max(r.delivered[p.TopicPartition], p.Offset)
		topics = append(topics, p.Topic)
	}
	if r.counter.StartLevels == nil && slices.ContainsFunc(topics, r.isInput) {
		r.counter.StartLevels = maps.Clone(r.counter.Levels)
	}
	if r.isAboutWork(topics) {
		fetch := &verdict.Event{Remark: "Fetch up to " + verdict.DescribeOffsets(ends), Delivered: ends}
		r.trace(in, fetch)
		r.noteBadRecord(in, fetch)
		r.noteActivity()
	}
}

// endStep notes the end of a step, and with it that of a fault which has come there.
func (r *run) endStep(e *verdict.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.IsFault {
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
func (r *run) trace(in *Instance, e *verdict.Event) {
	e.Index = len(r.events)
	e.At, e.Instance = time.Since(r.began), in.number
	r.events = append(r.events, e)
}

// remark adds an event that is no step. mu is held.
func (r *run) remark(in *Instance, text string) { r.trace(in, &verdict.Event{Remark: text}) }
