// Package streams compares the windows and joins of stream/state with those of Kafka Streams.
//
// The same records go to a processor in virtual time, and to Kafka's TopologyTestDriver (testdata/*.java). The tests need a JDK
// and Maven, so they run only with the flag -streams.
package streams
