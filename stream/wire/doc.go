// Package wire puts Kafka's protocol in front of an engine, so that Kafka clients use it unchanged. They see a cluster
// of one broker, and share topics, groups, queues and transactions with the engine's own producers, consumers and
// workers.
//
// Serve listens on a port:
//
//	ln, err := net.Listen("tcp", "127.0.0.1:9092")
//	...
//	srv, err := wire.Serve(eng, ln, nil)
//
// Dialer needs no port, and works in a testing/synctest bubble:
//
//	client, err := kgo.NewClient(kgo.Dialer(wire.Dialer(eng)))
//
// Both end when the engine closes. See docs/guides/wire.md for the limits, and
// docs/reference/wire-differences.md for the APIs.
//
// Invariants
//
//   - The requests of a connection take effect in order, and get their responses in order.
//   - A client's batch is validated record by record before it is appended.
//   - A stored batch is verified each time before it is sent. Outside package log, only the kernel reads mapped bytes.
//   - The response to a share group's acknowledgement is sent once the acknowledgement is durable. A member of a share
//     group changes no setting of its queue.
//   - A malformed request, or a panic in its handler, closes its connection and nothing else.
package wire
