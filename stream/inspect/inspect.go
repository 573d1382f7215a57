// Package inspect lets the runnel command work on a directory while a program has it open.
//
//	if err := inspect.Serve(eng); err != nil {
//		slog.Warn("no inspect socket", "error", err)
//	}
//
// Without Serve, the command can read only the topics and records of a running engine. With Serve, commands run inside the program and
// see groups, queues and transactions as they are now. They can also change and delete data. See [the guide to the command].
//
// [the guide to the command]: https://github.com/runnelmq/runnel/blob/main/docs/operating/cli.md
package inspect

import (
	"fmt"
	"path/filepath"
	"sync"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// Serve creates a Unix socket for the runnel command and returns. It serves in the background until Engine.Close, which
// cancels running commands and removes the socket. Only the process's user and root can connect. No port is opened.
//
// The socket is inspect.sock in the data directory. If that path is too long, or the file system cannot hold a private
// socket, it lies in a private directory under os.TempDir or /tmp, and the file inspect.path in the data directory
// names it, so the command must see the same temporary directory. A socket left by a killed process is replaced.
//
// It serves 16 commands at once. A command that reads no output for a minute is disconnected, except for the long listings that are read
// in pagers. It refuses a command that speaks another version of the protocol; install the command from the program's Runnel version.
//
// Errors: stream.ErrUnsupported for a read-only or in-memory engine, and on Windows; stream.ErrInvalidConfig if the
// engine is nil or already served; stream.ErrClosed; file system errors. The engine is not affected by any of them.
func Serve(eng *stream.Engine) error {
	if eng == nil {
		return fmt.Errorf("inspect: %w: the engine is nil", stream.ErrInvalidConfig)
	}
	b := internals.Broker(eng)
	dir, ok := b.LockedDirOnDisk()
	if !ok {
		return fmt.Errorf("inspect: %w for a read-only or in-memory engine", stream.ErrUnsupported)
	}
	// Attach first: a concurrent Engine.Close then waits, so the directory stays locked while the socket is created.
	a := &attachment{}
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := b.Servers.AttachServer(a); err != nil {
		return fmt.Errorf("inspect: the engine is %w", err)
	}
	l, err := ops.Listen(filepath.FromSlash(dir))
	if err != nil {
		b.Servers.DetachServer(a)
		return fmt.Errorf("inspect: cannot create the socket: %w", err)
	}
	a.server = ops.NewServer(eng, l)
	return nil
}

// attachment ends the server with the engine.
type attachment struct {
	mu     sync.Mutex
	server *ops.Server // nil if Serve failed
}

func (a *attachment) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.server == nil {
		return nil
	}
	return a.server.Close()
}
