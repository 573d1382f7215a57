// Package watermark merges the partitions of a processor's inputs by time, and keeps the processor's clock. It has no client and no
// lock, and is given the wall clock. All times are milliseconds since 1970.
//
// The caller tells a Merge the first record that waits in each partition, and when it has last read a partition to its end.
// Merge.Next then says what to do: handle a record, fire what is due, fetch the partitions' ends, or wait.
//
// A record may move the clock only if no other partition has an earlier one. Of a starved partition, this is known once it has been
// read up to an end that was fetched after the record had arrived. Those moments are compared by rounds, which count the polls.
//
// # Words
//
//	starved    a partition in which no record with a time waits
//	holding    a starved partition that cannot be read to its end, as when it is offline
//	awaited    a starved partition that lags within its MaxDelay while something is due
//	complete   Drain has said that no more input will be produced
//	stand in   timers and expiries go by the wall clock, and the clock stays where it is
//
// # An example
//
// A window closes at 11:00. The poll of round 1 brings 10:58 and 11:02 from partition a, and 10:59 from b.
//
//	a             b      b was checked   Next         because
//	10:58 11:02   10:59  never           Handle a     both have a record, and this is the earlier
//	11:02         10:59  never           Handle b
//	11:02         -      never           FetchEnds    b may have more records before 11:00
//	11:02         -      in round 1      Fire         it had none when 11:02 was there
//	11:02         -      in round 1      Handle a
//
// If b were offline, it would be holding: the records of a before 11:00 would be handled, and the window and 11:02 would wait.
//
// A starved partition also holds the clock while it lags within its MaxDelay (delay.go), and for a moment in an import (imports.go).
// When the input has ended, nothing holds it but a partition that cannot be read (drain.go).
// Section P of docs/dev/invariants.md has the promises that rest on this package.
package watermark
