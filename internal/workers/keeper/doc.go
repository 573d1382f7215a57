// Package keeper lets programs on many machines work on the queues of one process, the keeper. The keeper is the Runnel server
// or, on Kafka, the elected instance. It runs internal/queue, so there is one set of rules. A worker is a stream.Queue value in
// another process. A take is the call with which a worker asks for jobs.
//
// Server is the keeper's end, and Client the other. Both exchange calls as bytes, and know no network: stream/wire and
// stream/cluster carry the calls (transport.go), or on Kafka package elected. Either way many calls share a connection (mux.go).
// Each call is one type, which describes its bytes and serves itself (call_*.go).
//
// # The life of a job
//
//  1. A worker opens a session, which is its membership of the queue. It opens it again whenever the keeper has lost it.
//  2. It takes as many jobs as it has free handlers, under a random number. The keeper stores that with the attempts, and
//     sends the notes of workflows along. Behind a slow link it takes fewer (worker_transit.go).
//  3. It renews the leases after each third of their time, and when the keeper tells it that a job was cancelled.
//  4. It acknowledges each job until the keeper has confirmed that.
//
// # Invariants
//
//   - A worker counts a lease from when it has sent the call, and the keeper from later on. So a handler's context ends
//     before the keeper can give the job to another worker.
//   - A lease depends on neither a connection nor a session. A keeper that starts leaves it in work for its whole time.
//   - A take without a reply is never repeated. The worker gives its number back, which returns the jobs and their attempts.
//   - While a lease holds by the worker's clock, only the worker can have finished its job. So a repeated accept that finds
//     the job finished has succeeded before.
//   - No call is decoded by a process of another Version. To a worker, such a keeper is away, so its jobs fare as in an outage.
//   - With stream.Remote.Sync, a lease that the object store may lack ends before a standby can take over.
//
// Not guaranteed: a worker that freezes beyond its lease may wake up in a handler whose job runs elsewhere.
package keeper
