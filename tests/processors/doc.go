// Package processors tests stream/state with real processes, and on a real broker of Apache Kafka.
//
// The program examples/meter gets events over HTTP while it is killed, frozen and deployed, and while its broker is killed. What it has
// written must then be what a plain loop makes of its input (oracle_test.go). broker_test.go has what only a real broker shows, such as
// its compaction. The tests take minutes, so they run only with the flag -processors, and only on Linux.
package processors
