// Package internals gives the packages of this module the parts of an engine that are not for users.
package internals

import (
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Broker returns the server half of the engine behind a client, or nil if the client's Admin is not an engine's.
func Broker(c stream.Client) *broker.Broker {
	if local, ok := c.Admin().(interface{ Broker() *broker.Broker }); ok {
		return local.Broker()
	}
	return nil
}

// SetFS makes an engine that is opened with o keep its files in fsys.
func SetFS(o *stream.Options, fsys vfs.FS) {
	//lint:ignore SA1019 it is deprecated for users only
	o.FS = fsys
}

// ResolveOffset returns the offset that s describes; see stream.OffsetSpec.Resolve.
func ResolveOffset(
	s stream.OffsetSpec, committed, start, end int64, atTime func(t time.Time) (offset int64, ok bool, err error),
) (int64, error) {
	//lint:ignore SA1019 it is deprecated for users only
	return s.Resolve(committed, start, end, atTime)
}
