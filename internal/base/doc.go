// Package base has no code. The packages below it are small tools that every layer may use, and that know nothing of logs or
// queues. They import only internal/kafka and package chans.
//
//	chans        sleeps, wake-ups and locks that a context can end, and that let virtual time advance
//	tick         a ticker that is safe in virtual time
//	wheel        a hierarchical timing wheel
//	gather       the wait for further callers before a sync, which logs, the journal and queues share
//	diskwatch    notices a stalled disk, and keeps timeouts and calls from suffering for it
//	gauge        sizes requests and transactions for the speed of a link
//	clockguard   notices a jump of the wall clock, for retention, queues and the outbox
//	callctx      a context for each call, which can be ended by itself, and costs nothing once it is unused
//	usercode     runs the application's callbacks
//	hidden       the part of a public struct that only this module can reach
//	object       the names and sizes that every object store accepts
//	sabotage     switches that break a promise on purpose, to show that a test notices
package base
