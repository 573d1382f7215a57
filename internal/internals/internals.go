// Package internals gives the packages of this module the parts of an engine that are not for users.
package internals

import (
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/stream"
)

// Broker returns the server half of the engine behind a client, or nil if the client's Admin is not an engine's.
func Broker(c stream.Client) *broker.Broker {
	if local, ok := c.Admin().(interface{ Broker() *broker.Broker }); ok {
		return local.Broker()
	}
	return nil
}
