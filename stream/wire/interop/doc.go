// Package interop is a test: it runs unmodified Kafka clients against stream/wire, or against a real broker.
// It is a module of its own, so that programs that embed Runnel do not depend on the clients.
//
//	go test                              the Go clients
//	./install.sh DIR                     installs the other clients
//	go test -clients DIR                 all clients; a missing one is a failure
//	go test -run Clients/sarama/static   one scenario of one client
//	go test -broker HOST:PORT            against a real broker
//	go test -run Applications -applications   Flink and Kafka Streams, while the engine is killed
//	go test -run Torture -torture -clients DIR   streamtest.TortureService and runnel torture, on correct and wrong services
//	go test -run Takeover -minio -applications   those and the Go clients, while instances take over a copy in MinIO
//
// A real broker must be a single node with id 1 that creates topics on demand. The run leaves topics, groups and
// transactional ids there. Their names start with "interop-". The scenario sasl also needs -secure and -ca, and the
// user "interop" with the password "right", for PLAIN and both kinds of SCRAM.
//
// interop_test.go lists the scenarios and the clients. For each pair it creates a topic of two partitions, runs the
// client, and then checks the log with a separate connection. The topic's name is also the group id and the
// transactional id. The Go clients share the steps in scenarios_test.go. The other programs are in testdata.
// share_test.go compares the responses to single requests of share groups, and names those that differ from Kafka's.
// bound_test.go sends to full topics with the defaults of each client. It waits in real time, so it runs only with -clients.
// shards_test.go feeds a processor with shards from Java, librdkafka and sarama, each with its default partitioner.
package interop
