// Package usercode runs the application's callbacks so that they cannot harm the library. A callback may block, panic,
// call runtime.Goexit, call back into the library, or return an error whose methods panic.
//
// Invariants
//
//   - A Queue runs its functions one at a time and in order. One that panics or calls runtime.Goexit does not stop the
//     later ones.
//   - No wait for application code outlasts its context by more than twice Patience.
//   - A Queue without work has no goroutine and no timer.
//
// Go cannot stop a goroutine, so a callback that never returns keeps its goroutine for ever.
//
// # Where callbacks run
//
//   - The callbacks of producers and commits run on a Queue of their client. Once its context has ended, Close stops waiting for them.
//   - A listener, OnConsume and an assignor run on the polling goroutine. If one of them blocks, other calls give up at their
//     time limit, and Engine.Close stops waiting for the consumer.
//   - Events and the logger run on a Queue of the engine. Their caller may hold locks; see Queue.Notify.
//
// A call made inside a callback must not wait for that callback. Queue.IsCurrent identifies those calls.
package usercode
