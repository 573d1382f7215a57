package status

import (
	"maps"

	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/stream"
)

// This file has every way in which a Status changes, in the order of a processor's life.

// BeginRun shows that Run is running a program.
func (m *Monitor) BeginRun(program *Program) {
	m.change(func(s *Status) {
		s.Program = program
		s.Ended = nil
	})
}

// RefuseRun shows that Run has returned an error without having begun.
func (m *Monitor) RefuseRun(err error) { m.change(func(s *Status) { s.Ended = err }) }

// EndRun shows the error of Run, and forgets all else but the last checkpoint, which the metrics still show.
func (m *Monitor) EndRun(err error) {
	m.change(func(s *Status) { *s = Status{Checkpoint: s.Checkpoint, Ended: err} })
}

// OpenStore shows that the directory is open.
func (m *Monitor) OpenStore(kept *follower.Kept, hasFiles bool) {
	m.change(func(s *Status) {
		s.Kept = kept
		s.HasFiles = hasFiles
	})
}

// BeginLookups shows the follower of the lookups, whose requests are numbered from the start again.
func (m *Monitor) BeginLookups(lookups *follower.Lookups) {
	m.change(func(s *Status) {
		s.lookups = lookups
		s.LookupsServed = 0
	})
}

// ChangeFollower lets a follower change its part of the status. The condition of the lookups is passed on to the shards only if it
// may have changed, since each poll of a shard causes a call.
func (m *Monitor) ChangeFollower(apply func(*follower.Status)) {
	var now follower.Status
	isSame := true
	m.change(func(s *Status) {
		lookups, wasTroubled := s.Lookups, s.hasLookupTrouble()
		apply(&s.Status)
		now = s.Status
		isSame = s.Lookups == lookups && !wasTroubled && !s.hasLookupTrouble()
	})
	if isSame || len(m.shards) == 0 {
		return
	}
	m.changeAll(func(s *Status) {
		s.Lookups = now.Lookups
		s.HeldLookups = now.HeldLookups
		s.LookupsFailure = now.LookupsFailure
	})
}

// SetFailure shows why the state does not advance.
func (m *Monitor) SetFailure(err error) { m.changeAll(func(s *Status) { s.Failure = err }) }

// SetLookupsFailure shows why the lookups do not advance.
func (m *Monitor) SetLookupsFailure(err error) {
	m.changeAll(func(s *Status) { s.LookupsFailure = err })
}

// SetGroupFailure shows why the shards get no roles. nil ends that.
func (m *Monitor) SetGroupFailure(err error) { m.changeAll(func(s *Status) { s.GroupFailure = err }) }

// SetSender shows the producer of Send, or nil.
func (m *Monitor) SetSender(sender stream.Producer) {
	m.changeAll(func(s *Status) { s.Sender = sender })
}

// SetInputs shows the topics of all inputs. The caller must not change the map afterwards.
func (m *Monitor) SetInputs(byName map[string]stream.TopicInfo) {
	m.changeAll(func(s *Status) { s.Inputs = byName })
}

// AddInput shows one more topic of an input.
func (m *Monitor) AddInput(name string, topic stream.TopicInfo) {
	m.change(func(s *Status) {
		inputs := map[string]stream.TopicInfo{}
		maps.Copy(inputs, s.Inputs)
		inputs[name] = topic
		s.Inputs = inputs
	})
}

// WinElection shows that the instance is the owner.
func (m *Monitor) WinElection() {
	m.change(func(s *Status) {
		s.IsOwner = true
		s.IsStandby = false
	})
}

// CloseElection shows that the group has an owner. Unless this instance has won, it is a standby.
func (m *Monitor) CloseElection() { m.change(func(s *Status) { s.IsStandby = !s.IsOwner }) }

// LeaveElection shows that the instance knows of no owner.
func (m *Monitor) LeaveElection() {
	m.change(func(s *Status) {
		s.IsOwner = false
		s.IsStandby = false
	})
}

// SetMember shows the consumer with which the shards are in their group, or nil.
func (m *Monitor) SetMember(member stream.Consumer) { m.change(func(s *Status) { s.Member = member }) }

// SetRole shows a role that no group gives. The caller ends it.
func (m *Monitor) SetRole(role *Role) { m.change(func(s *Status) { s.Role = role }) }

// Assignment is what the group's plan says of one shard.
type Assignment struct {
	Duty      Duty
	Owner     string // its address
	IsStandby bool   // the plan names another owner
	IsMoving  bool   // this instance gets the shard once it is warm

	// These are for the role, if the duty is new.
	Consumer stream.Consumer
	Resign   func()
}

// Assign shows a shard's assignment. If its duty is new, it ends the present role, and begins the next.
func (m *Monitor) Assign(a Assignment) {
	m.change(func(s *Status) {
		s.IsOwner = a.Duty == Own
		s.IsStandby = a.IsStandby
		s.IsMoving = a.IsMoving
		s.PlannedOwner = a.Owner
		if s.Role != nil && s.Role.Duty == a.Duty {
			return
		}
		if s.Role != nil {
			s.Role.End()
		}
		s.Role = NewRole(a.Duty)
		s.Role.Membership = NewMembership(a.Consumer)
		s.Role.Resign = a.Resign
		s.HasFiles = s.HasFiles || a.Duty != None
	})
}

// BeginWriting shows that a shard may have a producer from now on.
func (m *Monitor) BeginWriting() { m.change(func(s *Status) { s.IsWriting = true }) }

// EndWriting undoes BeginWriting. After a failure, the shard cannot take over until it commits, or ForgetFailure is called.
func (m *Monitor) EndWriting(hasFailed bool) {
	m.change(func(s *Status) {
		s.IsWriting = false
		s.hasFailed = s.hasFailed || hasFailed
	})
}

// ForgetFailure lets a shard take over again that has failed as the owner.
func (m *Monitor) ForgetFailure() { m.change(func(s *Status) { s.hasFailed = false }) }

// FallBehind shows that the copy of a shard no longer follows the log.
func (m *Monitor) FallBehind() { m.change(func(s *Status) { s.IsWarm = false }) }

// FallBehindIfWriting is FallBehind for a shard that another instance owns, since it follows the log only once it has stopped writing.
func (m *Monitor) FallBehindIfWriting() {
	m.change(func(s *Status) { s.IsWarm = s.IsWarm && !s.IsWriting })
}

// Retire shows that the files of a shard are deleted. If it has got a duty meanwhile, it is about to have new ones.
func (m *Monitor) Retire() { m.change(func(s *Status) { s.HasFiles = !s.IsElsewhere() }) }

// SetTerm shows the term that takes calls, or nil.
func (m *Monitor) SetTerm(t Term) { m.change(func(s *Status) { s.Term = t }) }

// Commit shows that a checkpoint is committed, which ends any failure. fired counts the windows and timers of its transaction.
func (m *Monitor) Commit(number, fired int64) {
	m.change(func(s *Status) {
		s.Committed = number
		s.Fired += fired
		s.Failure = nil
		s.hasFailed = false
	})
}

// SetHeldInputs shows the partitions that hold the clock because they cannot be read.
func (m *Monitor) SetHeldInputs(tps []stream.TopicPartition) {
	m.change(func(s *Status) { s.HeldInputs = tps })
}

// SetAwaited shows the partitions that hold the clock within their MaxDelay.
func (m *Monitor) SetAwaited(tps []stream.TopicPartition) {
	m.change(func(s *Status) { s.Awaited = tps })
}

// SetUnhandled shows the names of windows and timers that are due without a handler.
func (m *Monitor) SetUnhandled(names []string) { m.change(func(s *Status) { s.Unhandled = names }) }

// RefuseInput shows that a record has come after a drain.
func (m *Monitor) RefuseInput(err error) { m.change(func(s *Status) { s.Refused = err }) }

// EndLoop forgets what SetAwaited, SetUnhandled and RefuseInput have shown.
func (m *Monitor) EndLoop() {
	m.change(func(s *Status) {
		s.Unhandled = nil
		s.Awaited = nil
		s.Refused = nil
	})
}

// SetStuck shows which call holds up all input, and returns what was shown before.
func (m *Monitor) SetStuck(stuck Stuck) (before Stuck) {
	m.change(func(s *Status) {
		before = s.Stuck
		s.Stuck = stuck
	})
	return before
}

// RestoreStuck undoes a SetStuck that had a cause, unless another call has replaced that.
func (m *Monitor) RestoreStuck(cause error, before Stuck) {
	m.change(func(s *Status) {
		if s.Stuck.Cause == cause {
			s.Stuck = before
		}
	})
}
