// Package tables is a processor's state as its calls and views see it: tables, windows and timers, and the list of what falls due.
// It knows no topics and no handlers, and is given the time.
//
// A view reads a cache's snapshot through a Reading. The owner has a State, which is a cache together with the changes that are not
// committed yet (workspace.go). One call at a time changes the State through a Writing, and can be rolled back (changes.go). Most reads
// of a missing key, and most repeated scans, do not reach the cache (filter.go, order.go).
//
// A due key is a record whose key sorts a window, a timer or an expiry by its time. It follows from its entry (duekey.go).
// State.Next returns the earliest (duelist.go, list.go), and State.Take acts on it (due.go).
//
// # Invariants
//
//   - An entry with a due time has exactly one due key, at that time or earlier, or 1 ms later if it lingers. Only a timer that
//     was set during a drain has none.
//   - The workspace keeps the changes of the open batch and of the one before, which the cache may not have yet.
//   - A window that has closed is never opened again, whatever its Grace becomes.
//
// Nothing here is safe for concurrent use.
package tables
