// Package ops holds the operations of the command and the page. Each is written once. It runs on an engine that the command has
// opened, or inside the program that owns the directory: for stream/web, or through the socket of stream/inspect. That program
// links this package, so nothing here parses flags or prints.
//
// The operations on queues, jobs and schedules use package backend, and so also run on a client of a cluster (cluster.go).
//
// An operation takes one request and sends any number of results. Both cross the socket as JSON:
//
//   - A change of that JSON needs a new protocolVersion. Many results are also the output of --json, so their fields keep their names.
//   - A string that need not be UTF-8, such as a group's name or a path, is a Text. Paths are absolute.
package ops

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"reflect"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/stream"
)

// Access is what an operation needs of a directory.
type Access int8

const (
	// ReadLogs reads topics and records. It works even while a program without a socket has the directory open.
	ReadLogs Access = iota
	// ReadAll reads the metadata too. It needs a closed directory or a socket.
	ReadAll
	// Write changes an existing directory. It needs a closed directory, which it locks, or a socket.
	Write
	// Create is Write, and also accepts a missing or empty directory.
	Create
)

// Progress says how far an operation is.
type Progress struct {
	What  string `json:"what"`
	Done  int64  `json:"done"`
	Total int64  `json:"total,omitzero"` // 0: unknown
	Bytes bool   `json:"bytes,omitzero"` // Done and Total are sizes
}

// Observer receives what an operation reports beside its results. It is safe for concurrent use.
type Observer interface {
	// Progress reports how far the operation is. It is cheap, since most calls are dropped.
	Progress(Progress)
	// Notef says what is missing or surprising. The command prints it to standard error.
	Notef(format string, args ...any)
}

// Out is the output of a running operation.
type Out[Result any] struct {
	Observer
	// Send delivers a result, one call at a time. It blocks while the reader is slow, so hold no lock that the engine's
	// own work needs. After an error the operation's context has ended, and the caller of Run gets that error.
	Send func(Result) error
}

// inProgram reports whether the operation runs in the program that owns the directory, and not in the command.
func (o Out[Result]) inProgram() bool {
	switch o.Observer.(type) {
	case *replier, programObserver:
		return true
	}
	return false
}

// programObserver marks the Observer of a Target that is the program's own client.
type programObserver struct{ Observer }

// Op is an operation.
type Op[Request, Result any] struct {
	Access Access
	name   string
	fn     func(context.Context, backendClient, Request, Out[Result]) error
}

// handler is an operation as the server calls it.
type handler struct {
	serve           func(context.Context, *stream.Engine, []byte, *replier) error
	request, result reflect.Type // for the test that pins the protocol
}

// handlers are the operations by name.
var handlers = map[string]handler{}

// define is like defineOnBackend, for an operation that needs an engine. On a cluster the operation returns errNeedsEngine.
func define[Request, Result any](
	name string, access Access, fn func(context.Context, *stream.Engine, Request, Out[Result]) error,
) Op[Request, Result] {
	return defineOnBackend(name, access, func(ctx context.Context, b backendClient, req Request, out Out[Result]) error {
		if b.engine == nil {
			return errNeedsEngine
		}
		return fn(ctx, b.engine, req, out)
	})
}

// defineOnBackend registers an operation. fn must validate its request, and return soon after its context ends.
func defineOnBackend[Request, Result any](
	name string, access Access, fn func(context.Context, backendClient, Request, Out[Result]) error,
) Op[Request, Result] {
	op := Op[Request, Result]{access, name, fn}
	serve := func(ctx context.Context, e *stream.Engine, body []byte, r *replier) error {
		var req Request
		d := json.NewDecoder(bytes.NewReader(body))
		d.DisallowUnknownFields()
		if err := d.Decode(&req); err != nil {
			return fmt.Errorf("cannot read the request: %w", err)
		}
		*uploadOf(&req) = r.upload
		return op.runOn(ctx, e, req, r, func(res Result) error { return r.send(reply{Result: res}) })
	}
	handlers[name] = handler{serve, reflect.TypeFor[Request](), reflect.TypeFor[Result]()}
	return op
}

// Run runs the operation and calls each for every result. An error from each ends the operation and is returned.
// Errors that cross the socket keep their text, and still match the sentinels listed in errorKinds.
func (op Op[Request, Result]) Run(ctx context.Context, t *Target, req Request, each func(Result) error) error {
	if t.client != nil {
		return op.runHere(ctx, t, req, each)
	}
	return callSocket(ctx, t, op.name, &req, each)
}

func (op Op[Request, Result]) runOn(
	ctx context.Context, c stream.Client, req Request, o Observer, each func(Result) error,
) error {
	return op.runHere(ctx, &Target{client: c, observer: o}, req, each)
}

// runHere runs the operation on a target that has a client.
func (op Op[Request, Result]) runHere(ctx context.Context, t *Target, req Request, each func(Result) error) error {
	b, err := backendOf(t.client)
	if err != nil {
		return err
	}
	b.shared = t.shared
	if op.Access < Write {
		ctx = backend.OnlyLooking(ctx)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var sendErr error
	err = op.fn(ctx, b, req, Out[Result]{t.observer, func(res Result) error {
		if sendErr == nil {
			if sendErr = each(res); sendErr != nil {
				cancel()
			}
		}
		return sendErr
	}})
	if sendErr != nil {
		return sendErr
	}
	return err
}
