// Package crash tests Runnel's guarantees from outside. It simulates power cuts and kills after every storage
// operation, kills real child processes, cuts the power of real file systems, makes operations and devices fail,
// damages every kind of file, and checks concurrent histories for linearizability. It relies on documented behaviour
// only.
//
// # Structure
//
// A workload (*_workload.go) derives its calls from a seed. Its model (*_model.go) records what was sent and
// acknowledged. A mismatch is a *Failure that names the seed and the invariant. Tests run a plain form; flags make them
// long.
//
//   - Campaign (campaign.go) runs LogWorkload, EngineWorkload or TxnWorkload on a simulated disk. It takes images,
//     which are copies of the disk as a crash would leave it (image.go), and recovers from each (*_recovery.go). The
//     workloads with an engine share driver.go.
//   - Loop (loop.go) kills a child process (child.go) or cuts its power. The child runs KillWorkload, PowerCutWorkload
//     or BankWorkload.
//   - The queue's tests (queue_*_test.go) use both. Their campaign runs in virtual time, continues on each image, and
//     reports the history of the record that failed in place of an image.
//   - The model of a user's program (program_*_test.go) runs random workflows of package job on each backend. It judges
//     only what their handlers and their operator see.
//   - The journal's tests (journal_*_test.go) run a Campaign of concurrent callers in virtual time, on a disk that may
//     fail. They count the images in which only the journal has what was acknowledged, and go on until they have found
//     some. In all campaigns and loops, odd seeds and rounds get journal files of 8 KiB, which take turns often.
//   - MutationCampaign and HintCampaign (mutate*.go) damage the directory of an engine or a log.
//   - Separate tests interrupt recovery, inject faults, clean under readers, run concurrent histories across crashes,
//     and compare disk operations with golden traces. The soak test combines all features.
//
// # What is checked
//
//	A1  acknowledged as written: survives a kill                         log, engine, kill, faults, linear
//	A2  acknowledged as synced: survives a power cut                     log, engine, power, faults, linear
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
//	B1  a reader gets no signal and no wrong byte                        environment, readers, soak
//	B2  read-committed consumers see committed records, in order         txn, bank, faults, damage
//	B3  append, read and end offset are linearizable across crashes      linear
//	C1  a sequence is in the log once, also across crashes               log, engine, kill, power, faults, damage
//	C2  a gap is refused, an old epoch fenced                            log
//	C3  a damaged producer snapshot costs time only                      damage
//	D1  a transaction is atomic and matches its reported result          txn, bank, power, faults
//	D2  records are durable, then the decision, then come the markers    traces
//	D3  a decided transaction completes; readers reach the log end       txn, bank, power, faults
//	D4  an id continues after a crash, with a new epoch                  txn, faults
//	D5  a group's offsets move with the transaction they are part of     txn, bank, power, faults
//	E3  a committed offset survives and is covered by a durable log      engine, kill, power, faults
//	E5  each record is delivered; a transaction applies it once          kill, bank, power
//	F1  Close returns whatever happened to the directory                 environment
//	F2  a full disk fails appends without an effect                      faults, environment
//	F3  a failed read affects nothing else                               faults, environment
//	F4  a failed sync is not trusted; the engine recovers by itself      faults, power, environment
//	F5  an unwritable directory: a clear error, or read-only access      environment, read only
//	F6  a second opener is kept out                                      environment
//	F7  a damaged file: the same data, or a part and an explicit error   damage
//	F8  the wall clock may step                                          environment
//	F11 few open files                                                   budget
//	F12 few mappings                                                     budget
//	F13 a limit on the size of files is a full disk                      environment
//	F15 directories of earlier versions open                             directories
//	G   a queue loses no record, and keeps leases, attempts and acks     queue
//	J1  acknowledged through the journal: survives a power cut           journal, engine, txn, queue, power, bank
//	J2  no commit is durable before its records                          journal, txn, queue
//	J3  the journal is freed only where its files are synced             journal
//	J4  write-back can be repeated, and brings nothing back              journal
//	J5  a failed journal fails no call                                   journal, environment
//	J6  a failed segment or store loses nothing that was journalled      journal, faults
//	J7  damage to the journal is reported, and the rest is kept          journal
//	J8  read-only engines, tools and backups see the journal             journal, directories
//	J9  a closed directory and a backup have format 1                    journal
//
// # How an image is checked
//
//  1. The disk is imaged in the middle of the history: by vfs.Sim.Cut with none, all or any subset of what was not
//     synced, or by vfs.Sim.Crash. The checkpoint store (package meta, or a stand-in) loses a suffix of its
//     unsynced writes.
//  2. The log or engine is opened on the image. Its end must lie between what was acknowledged and what was sent; every
//     record up to there is compared byte for byte.
//  3. Retries, gaps and old epochs are tried.
//  4. Some images are used further: lost batches are sent again, or others of the same sizes; then the disk is imaged
//     again, also while recovery is running, up to three deep.
//
// # How to run it
//
//	go test -C tests ./crash                                           plain
//	go test -C tests -timeout 0 ./crash -long                          long
//	.ci/run sabotage                                                   injected bugs are detected
//	.ci/run -long                                                      much longer, with the soak
//	go test -C tests ./crash -run Kafka -kafkadump                     Kafka's own tool reads what is left
//	go test -C tests ./crash -run TestLog -seed 4711                   again, beginning with this seed
//	go test -C tests ./crash -run TestReplay -replay FILE              replay a failing image
//	go test -C tests ./crash -run FailingOp -seed 4711 -faultrun 42    one run with a failing operation
//
// Repeat a seed with the flags of the run that failed, including -long. A seed of the log's campaign repeats exactly.
// In the engine's campaign the metadata store writes concurrently, so a seed repeats closely and an image exactly. In
// the kill and power-cut loops a seed repeats the calls, but not the moment of the crash. For a run with a failing
// operation, use the seed that the test started with. Tests that need root, a loop device, mkfs or strace run only with
// -long, and are skipped if these are unavailable.
//
// # Not covered
//
// The log's campaign simulates concurrent appends only during a sync of the log, where it can place them exactly. Only
// the operations of Sim.Inject fail in simulation: open, list and stat always succeed. A power cut stops a file system,
// not a machine, so the drive keeps running.
package crash
