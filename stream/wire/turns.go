package wire

import "github.com/twmb/franz-go/pkg/kmsg"

// Some of the engine's calls wait for a lock and cannot be cancelled. Only a few requests of each kind make them at a
// time. The others wait here, where they end with their connection.
type turnKind int

const (
	topicTurns turnKind = iota // changes of topics
	groupTurns                 // administration of groups
	turnKinds
)

// maxTurns is how many requests of one kind may have their turn at once.
const maxTurns = 4

// takeTurn waits for a turn, until the connection ends. After success the caller must call endTurn.
func (c *conn) takeTurn(kind turnKind) error {
	select {
	case c.turns[kind] <- struct{}{}:
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

func (c *conn) endTurn(kind turnKind) { <-c.turns[kind] }

// inTurn makes each request of an API wait for a turn.
func inTurn(kind turnKind, a api) api {
	handle := a.handle
	a.handle = func(c *conn, req kmsg.Request, resp kmsg.Response) {
		if c.takeTurn(kind) != nil {
			return // the response is never written
		}
		defer c.endTurn(kind)
		handle(c, req, resp)
	}
	return a
}
