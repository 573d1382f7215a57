package status

import (
	"context"
	"errors"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A caller that needs the caches gives up only for an obstacle that keeps them from loading.
func TestAwaitLoaded(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, c := range []struct {
		name   string
		report func(m *Monitor)
		want   error
	}{
		{"an obstacle of the state", func(m *Monitor) { m.SetFailure(stream.ErrDiskFull) }, stream.ErrDiskFull},
		{"an obstacle of the lookups", func(m *Monitor) { m.SetLookupsFailure(stream.ErrDiskFull) }, stream.ErrDiskFull},
		{"an obstacle of the group", func(m *Monitor) { m.SetGroupFailure(stream.ErrDiskFull) }, stream.ErrDiskFull},
		{"an unknown outcome", func(m *Monitor) { m.SetFailure(kafka.OutcomeUnknown(stream.ErrDiskFull)) }, stream.ErrTxnAborted},
		{"another failure", func(m *Monitor) { m.SetFailure(stream.ErrCorrupt) }, context.Canceled},
		{"the end of Run", func(m *Monitor) { m.EndRun(stream.ErrClosed) }, stream.ErrClosed},
		{"an obstacle after the load", func(m *Monitor) {
			m.ChangeFollower(func(s *follower.Status) { s.State = loaded })
			m.SetFailure(stream.ErrDiskFull)
		}, context.Canceled},
	} {
		m := NewMonitor("p", stream.ErrDiskFull)
		m.BeginRun(noLookups)
		c.report(m)
		kit.ErrorOf(t, c.name, m.AwaitLoaded(ended, func(*Status) bool { return false }), c.want)
	}
}

func TestInRoleRepeatsOnlyWhatANewRoleHasInterrupted(t *testing.T) {
	failure := errors.New("failed")
	for _, c := range []struct {
		name        string
		changesRole bool
		result      error
		want        []Duty
	}{
		{"a failure in one role", false, failure, []Duty{Follow}},
		{"a success at the end of a role", true, nil, []Duty{Follow}},
		{"a failure at the end of a role", true, failure, []Duty{Follow, Own}},
	} {
		m := NewMonitor("p")
		m.BeginRun(noLookups)
		m.Assign(Assignment{Duty: Follow})
		var got []Duty
		err := m.InRole(t.Context(), func(_ context.Context, r *Role) error {
			got = append(got, r.Duty)
			if c.changesRole {
				m.Assign(Assignment{Duty: Own})
			}
			return c.result
		})
		kit.Eq(t, c.name, got, c.want)
		kit.Eq(t, c.name, err, c.result)
	}
}
