package versus

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

// A Host starts a Session for each row. Systems with equal hosts share it.
type Host interface {
	// Start starts a process that ends with ctx. All sessions of a run get the same directory root.
	Start(ctx context.Context, r catalog.Row, root string) (Session, error)
}

// A Session is a process that does all rounds of a row. It is idle between its turns.
type Session interface {
	// Round does the row's work as the system of that name, from an empty state, and verifies it.
	Round(system string) (harness.Sample, error)
	Close() error
}

// sessions are those of one row.
type sessions map[Host]Session

// round starts the session at its first turn.
func (all sessions) round(ctx context.Context, s System, r row, root string) (harness.Sample, error) {
	if all[s.Host] == nil {
		session, err := s.Host.Start(ctx, r.Row, root)
		if err != nil {
			return nil, err
		}
		all[s.Host] = session
	}
	return all[s.Host].Round(s.Name)
}

func (all sessions) close() (err error) {
	for _, s := range all {
		err = errors.Join(err, s.Close())
	}
	return err
}
