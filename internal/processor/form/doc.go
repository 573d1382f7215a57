// Package form defines the records of a processor's state topic. The cache has the same keys and values. docs/dev/format.md has
// the bytes, which every later release must read.
//
// The first byte of a key is its Kind. Tables, windows and timers are collections of entries. An entry that falls due at some time
// has a second record, whose key sorts by that time: its due key. Each transaction ends with a Checkpoint.
//
// All times are milliseconds since 1970.
package form
