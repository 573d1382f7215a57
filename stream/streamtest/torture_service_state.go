package streamtest

import "context"

// State stands for a database of a service under TortureService. Each run has a value of the type S, which starts as the zero value and
// survives the crashes of that run. The context of a call tells which run and which instance it belongs to. So it has to be the context of
// Service.Run, Service.Before or Service.Check, or one derived from it; otherwise the call returns stream.ErrInvalidConfig.
//
// The zero State is ready to use, and must not be copied. It is safe for concurrent use.
type State[S any] struct{ key stateKey }

// stateKey is not empty, so that two States have different addresses.
type stateKey byte

// Do changes the value in one atomic, durable step, as a database transaction does. A fault may come just before or after it, so Do can
// return an error although it has made the change. Once the instance has crashed, its error matches stream.ErrClosed. In the grace time of
// a deploy it works, although the context has ended.
//
// fn must not keep its argument, or use a State.
func (s *State[S]) Do(ctx context.Context, fn func(*S)) error {
	call, _ := ctx.Value(serviceKey{}).(serviceCall)
	if call.instance == nil {
		return s.View(ctx, fn)
	}
	return call.instance.Do(func() { _ = s.View(ctx, fn) }) // the context is right
}

// View is like Do, but fn only reads. It is not a step at which a fault can come.
func (s *State[S]) View(ctx context.Context, fn func(*S)) error {
	call, ok := ctx.Value(serviceKey{}).(serviceCall)
	if !ok {
		return errNoServiceCall
	}
	r := call.run
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.states == nil {
		r.states = map[*stateKey]any{}
	}
	if r.states[&s.key] == nil {
		r.states[&s.key] = new(S)
	}
	fn(r.states[&s.key].(*S))
	return nil
}
