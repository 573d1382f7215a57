// Package upgrade tests the checkout beside release 4, with real processes of both: on a Runnel server, and on
// Apache Kafka.
//
// The tests build testdata/service and the command runnel twice, once in the checkout and once in a copy of that commit. They
// drive the service through net/rpc on its standard input and output, with the types of this package. They take minutes, so they
// run only with the flag -upgrade, and only on Linux.
package upgrade
