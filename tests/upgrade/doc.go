// Package upgrade tests a deploy from release 8 to the checkout, which speak different versions of the keeper's protocol. It uses real
// processes of both, on a Runnel server and on Apache Kafka.
//
// The test builds testdata/service twice, in the checkout and in a copy of that release, and drives it through net/rpc. It runs
// only with the flag -upgrade, and only on Linux.
package upgrade
