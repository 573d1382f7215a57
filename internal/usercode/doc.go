// Package usercode runs the application's callbacks so that they cannot harm the library. A callback may block, panic,
// call runtime.Goexit, or call back into the library.
//
// Invariants
//
//   - A Queue runs its functions one at a time and in order. One that panics or calls runtime.Goexit does not stop the
//     later ones.
//   - No wait for application code outlasts its context by more than twice Patience.
//   - A Queue without work has no goroutine and no timer.
//
// Go cannot stop a goroutine, so a callback that never returns keeps its goroutine for ever.
package usercode
