// Package crashtest tests Runnel's guarantees from outside. It simulates power cuts and kills after every storage
// operation, kills real child processes, cuts the power of real file systems, makes operations and devices fail,
// damages every kind of file, and checks concurrent histories for linearizability. It relies on documented behaviour
// only.
//
// # Structure
//
// A workload (*_workload.go) derives its calls from a seed. Its model (*_model.go) records what was sent and
// acknowledged. A mismatch is a *Failure that names the seed and the invariant. Tests run a short form; flags make them
// long.
//
//   - Campaign (campaign.go) runs LogWorkload, EngineWorkload or TxnWorkload on a simulated disk. It takes images
//     (image.go) and recovers from each (*_recovery.go). The two workloads with an engine share driver.go.
//   - Loop (loop.go) kills a child process (child.go) or cuts its power. The child runs KillWorkload, PowerCutWorkload
//     or BankWorkload.
//   - MutationCampaign and HintCampaign (mutate*.go) damage the directory of an engine or a log.
//   - Separate tests interrupt recovery, inject faults, clean under readers, run concurrent histories across crashes,
//     and compare disk operations with golden traces. The soak test combines all features.
//
// # What is checked
//
//	A1  acknowledged as written: there after the end of the process      log, engine, kill, faults, linear
//	A2  acknowledged as synced: there after a loss of power              log, engine, power, faults, linear
//	A3  what is lost is a suffix of what was sent                        log, engine, kill, power, faults, linear
//	A4  no half batch, every byte as it was sent                         log, engine, kill, power, faults, linear
//	A5  offsets are dense; the epoch rises after an unclean shutdown     log, engine, kill, power, faults
//	A6  nothing after the recovered end comes back                       log, engine, power, recovery
//	A7  recovery interrupted gives the same result                       recovery (every operation, three deep), log, engine
//	A8  damage below the recovery point is reported, its bytes stay      damage, environment
//	A9  the clean mark is gone before anything is appended               engine
//	A10 topics are created and deleted atomically; so are rolls,
//	    swaps and removals, and no file is left behind                   log, engine, power, faults, traces, recovery, soak
//	A11 the log start never goes back; it is durable before files go     log, engine, power, faults, traces, soak
//	A12 compaction keeps the last value of each key, and what it must    log, engine, power, faults, soak
//	A13 the offset for a time is what a scan finds                       damage, environment
//	A14 indexes are hints                                                damage
//	B1  a reader meets no signal and no wrong byte                       environment, readers, soak
//	B2  readers of committed records are shown those, in order           txn, bank, faults, damage
//	B3  append, read and end offset are linearizable, also across stops  linear
//	C1  a sequence is in the log once, also across crashes               log, engine, kill, power, faults, damage
//	C2  a gap is refused, an old epoch fenced                            log
//	C3  a damaged producer snapshot costs time only                      damage
//	D1  a transaction is seen as a whole or not at all, as answered      txn, bank, power, faults
//	D2  records are durable, then the decision, then come the markers    traces
//	D3  what is decided comes to its end; readers reach the log end      txn, bank, power, faults
//	D4  an id continues after a crash, with a new epoch                  txn, faults
//	D5  a group's offsets move with the transaction they are part of     txn, bank, power, faults
//	E3  a committed offset survives and is covered by a durable log      engine, kill, power, faults
//	E5  each record is given; with a transaction it has its effect once  kill, bank, power
//	F1  Close ends whatever has become of the directory                  environment
//	F2  a full disk fails appends without an effect                      faults, environment
//	F3  a read that fails fails alone                                    faults, environment
//	F4  a failed sync is not believed; the engine recovers by itself     faults, power, environment
//	F5  what cannot be written is a clear error, or can be read only     environment, read only
//	F6  a second opener is kept out                                      environment
//	F7  a damaged file: the same data, or a part and an explicit error   damage
//	F8  the wall clock may step                                          environment
//	F11 few open files                                                   budget
//	F12 few mappings                                                     budget
//	F13 a limit on the size of files is a full disk                      environment
//	F15 directories of earlier versions open                             directories
//
// # How an image is checked
//
//  1. The disk is imaged in the middle of the history: by vfs.Sim.Cut with none, all or any subset of what was not
//     synced, or by vfs.Sim.Crash. What keeps the log's marks (package meta, or a stand-in) loses a suffix of its
//     unsynced writes.
//  2. The log or engine is opened on the image. Its end must lie between what was acknowledged and what was sent; every
//     record up to there is compared byte for byte.
//  3. Retries, gaps and old epochs are tried.
//  4. Some images are used further: lost batches are sent again, or others of the same sizes; then the disk is imaged
//     again, also while recovery is running, up to three deep.
//
// # How to run it
//
//	go test ./internal/crashtest                                                    short
//	go test -timeout 0 ./internal/crashtest -long                                   long, as in .ci/run
//	.ci/run sabotage                                                                broken promises are noticed
//	.ci/run -long                                                                   much longer, with the soak
//	go test ./internal/crashtest -run Kafka -args -kafkadump                        Kafka's own tool reads what is left
//	go test ./internal/crashtest -run TestLog -args -seed 4711                      again, beginning with this seed
//	go test ./internal/crashtest -run TestReplay -args -replay FILE                 a failing image, as often as one likes
//	go test ./internal/crashtest -run FailingOp -args -seed 4711 -faultrun 42       one run with a failing operation
//
// Repeat a seed with the flags of the run that failed, -long included. A seed of the log's campaign repeats exactly; in
// the engine's the metadata store writes beside the driver, so the image repeats and the seed nearly does; in the kill
// loop and in losses of power a seed repeats what is done, not when it is stopped. Of a run with a failing operation
// the seed is the one that the test began with. What needs root, a loop device, mkfs or strace runs only with -long,
// and is skipped where there is none.
//
// # Not covered
//
// In the log's campaign concurrent appends are simulated only where one can be placed exactly: while a sync of the log
// is running. Operations that fail in simulation are those of Sim.Inject: opening, listing and describing files always
// succeeds there. A loss of power stops a file system, not a machine: its drive goes on.
package crashtest
