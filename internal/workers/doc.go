// Package workers has no code. The packages below it let workers in several processes share one queue. They stand above package
// stream, and link no Kafka client.
//
//	keeper     both ends of the calls between a queue and its workers, on a server and on Kafka
//	elected    the election of the instance that keeps a queue on Kafka, and the calls to it; it imports the other three
//	statelog   that keeper's metadata store in a topic
//	mirror     that keeper's copies of the queue's records
package workers
