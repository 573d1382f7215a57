// Package test has no code. The packages below it hold what tests share. Package streamtest is built on the first two, and only
// tests and benchmarks link the others.
//
//	history       the recorder, the checks and the diagnosis behind streamtest.History
//	memstore      an object store in memory that fails, delays, repeats and loses requests
//	kit           assertions, waits, and the flags -long, -scale and -seed
//	rig           the fixtures of the packages in stream/tests
//	backendtest   runs a scenario of a queue wherever a queue can run
//	storedflows   the workflows in the stored samples of a directory, a remote copy and a queue on Kafka
//	livedir       copies a directory that an engine has open
//	slowlink      a network link with a bandwidth, a delay and outages
//	realkafka     starts and kills Apache Kafka brokers, and bridges one into virtual time
//	realminio     starts and kills MinIO
//	realpostgres  starts and kills PostgreSQL
//	small         the tests of small packages, which share one binary
package test
