// Package fleet tests cluster.Options.FullQueues with real processes, on a Runnel and on three brokers of Apache Kafka.
//
// The test binary starts itself as the instances of a job service, and as the Runnel (program_test.go). They use only the public
// API, and write what they do to a pipe. The tests kill, freeze and deploy them, kill their brokers, and then check the history
// (history_test.go). They take minutes, so they run only with the flag -fleet, and only on Linux.
package fleet
