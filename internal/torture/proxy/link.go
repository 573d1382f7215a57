package proxy

import (
	"context"
	"hash/crc64"
	"io"
	"net"
	"sync"
)

// link is a connection of the service, and the one to the target behind it.
type link struct {
	service, target net.Conn
	begin           func() End
	cut             context.CancelFunc // ends the context of relay
	// life is the proxy's context. A hook can see its end before the context of relay does.
	life context.Context

	mu struct {
		sync.Mutex
		end    End    // nil unless a request waits for its answer
		digest uint64 // of that request so far
	}
}

// relay passes bytes on until both sides have closed or ctx ends, and closes both connections.
func (l *link) relay(ctx context.Context) {
	var directions sync.WaitGroup
	directions.Go(func() { l.pump(ctx, l.service, l.target, l.passesRequest) })
	directions.Go(func() {
		l.pump(ctx, l.target, l.service, l.passesAnswer)
		l.endExchange(false) // the service may keep its side open for long
	})
	stop := context.AfterFunc(ctx, func() {
		reset(l.service)
		_ = l.target.Close() // it may be closed already
	})
	directions.Wait()
	if stop() && ctx.Err() == nil {
		_ = l.service.Close() // a reset could discard the last answer
	} else {
		reset(l.service)
	}
	_ = l.target.Close() // it may be closed already
	l.endExchange(false)
}

// chunkSize is the most that one read takes.
const chunkSize = 32 << 10

// pump copies one direction. It asks passes about each chunk, and cuts the link at a no.
func (l *link) pump(ctx context.Context, from, to net.Conn, passes func(chunk []byte) bool) {
	buffer := make([]byte, chunkSize)
	for {
		n, err := from.Read(buffer)
		if n > 0 {
			// passes may hold the chunk until the service has crashed, so that is asked afterwards.
			if ctx.Err() != nil || !passes(buffer[:n]) || ctx.Err() != nil || l.life.Err() != nil {
				l.cut()
				return
			}
			if _, err := to.Write(buffer[:n]); err != nil {
				return // the other direction passes on what that side has sent before it closed
			}
		}
		switch {
		case err == io.EOF: // a side that has finished sending may still wait for bytes
			if half, ok := to.(interface{ CloseWrite() error }); !ok || half.CloseWrite() != nil {
				l.cut()
			}
			return
		case err != nil:
			l.cut()
			return
		}
	}
}

var digestTable = crc64.MakeTable(crc64.ECMA)

func (l *link) passesRequest(chunk []byte) bool {
	l.mu.Lock()
	isOpen := l.mu.end != nil
	if isOpen {
		l.mu.digest = crc64.Update(l.mu.digest, digestTable, chunk)
	}
	l.mu.Unlock()
	if isOpen {
		return true
	}

	end := l.begin()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.end, l.mu.digest = end, crc64.Checksum(chunk, digestTable)
	return end != nil
}

func (l *link) passesAnswer([]byte) bool { return l.endExchange(true) }

// endExchange ends the exchange that is open, if any, and reports whether its answer passes.
func (l *link) endExchange(isAnswered bool) bool {
	l.mu.Lock()
	end, digest := l.mu.end, l.mu.digest
	l.mu.end = nil
	l.mu.Unlock()
	return end == nil || end(isAnswered, digest)
}
