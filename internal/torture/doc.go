// Package torture finds the fault with which a service on any Kafka client loses or repeats a record. streamtest.TortureService and the
// command runnel torture are its two fronts.
//
// A *run* gives the service a new engine that holds the input, and lasts until the service has finished. Two *clean* runs have no fault.
// They show the service's output and its requests. Each later run has one fault at one of those requests, and its output is compared with
// theirs. An *instance* is one start of the service. It has a port of its own, so the run knows which instance has sent a request.
//
// Package plan says which faults are tried, and package verdict judges a run that is over. Both are pure. Package proxy stands
// in front of a *dependency*, such as a database. This package runs the service:
//
//	config.go          what a front passes in
//	campaign.go        all runs for one service
//	clean.go           the clean runs, and why they can fail
//	clean_progress.go  what a clean run waits for, and when that is in vain
//	run.go             one run: its instances, and its result
//	engine.go          its broker
//	input.go      its input, and the faults in that
//	status.go          how far the service has got
//	observe.go         what a run learns from each request
//	ending.go          when a run is over
//	instance.go        the life of an instance, and what is left after its crash
//	deploy.go          an instance that is told to stop
//	orphans.go         the transactions that ended instances have left open
//	ports.go           the ports of the instances
//	step.go            a request or a change of the service's state, on its way through the fault
//	dependency.go      what makes runs with dependencies sound: their names, and a fresh state for each run
//	exchange.go        an exchange with a dependency, on its way through the fault
//	traffic.go         which exchanges are a sign of work, and which get faults
//	report.go          the result
//	coverage.go        what a pass has covered, and what not
//	junit.go           the result for CI
//	clock.go           time that passes more slowly on a busy machine
//
// # Invariants
//
//   - Once an instance has crashed, no later request or State.Do of it changes a record, an offset, a group or the state. Its
//     proxies pass nothing on.
//   - The open transaction of a crashed instance is aborted once its successor has come to rest or has had ample time, and always
//     before the verdict.
//   - A run passes only if its fault has fired.
//   - A run passes as soon as it can, but fails for a missing record only after the service has been at rest for a while.
package torture
