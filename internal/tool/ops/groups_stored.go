package ops

import (
	"errors"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A closed directory keeps a group's members, so that they can resume after a restart. Their sessions restart with each engine, so
// they never expire in the engine that a command opens.

func noteStoredMembers(o Observer, name string) {
	o.Notef("no program has the directory open, so %s consumes nothing; its members are those of the last run",
		kafka.Printable(name))
}

// removeStoredMembers empties a group in the command's own engine. Consumers that come back join again.
func removeStoredMembers(e *stream.Engine, name string) error {
	d, _ := internals.Broker(e).GroupAdmin.DescribeGroup(name) // the change that follows reports the error
	for _, m := range d.Members {
		err := internals.Broker(e).Groups().Leave(name, m.ID, "")
		if err != nil && !errors.Is(err, kafka.ErrUnknownMember) {
			return err
		}
	}
	return nil
}
