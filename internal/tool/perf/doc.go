// Package perf is runnel perf run. It runs a workload in rounds on some targets, for each value of a sweep, and says what the figures mean.
//
//	workload   the settings, from flags and from files of the OpenMessaging Benchmark
//	round      one round on one client: the generator, the clocks and the check of each record
//
// Only the command links it.
package perf
