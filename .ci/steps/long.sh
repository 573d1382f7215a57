# The steps of .ci/run -long, and their trials. They also use the functions of the other two files.
# shellcheck shell=bash

long_steps=(crashes cuts kills powercuts mutations disks txncuts txnfaults journal readonly models memory partitions
  invariants queues backlog finished testkit backups takeovers repairs kafkadump brokers kafka35 kafka39 kafka44 applications move
  fleet leaders keepers deploys upgrade streams processors links forwarders largejobs wipes handovers trickle soak databases
  command flink jitter torture services leakprofile install allsystems architectures wine packaging fuzzing)

# trial runs one of these steps with its small sizes, for a command. It undoes the commands' settings, which -long does not have.
trial() {
  mode=trial
  unset CGO_ENABLED GORACE GOGC MALLOC_MMAP_THRESHOLD_ MALLOC_TRIM_THRESHOLD_
  "step_$1"
}

# size prints its first argument. In a trial it prints the second one, or else a hundredth of the first.
size() {
  if [ "$mode" = trial ]; then
    echo "${2:-$1e-2}"
  else
    echo "$1"
  fi
}

# verbose takes flags for go test, and prints what the tests log. A trial may run beside other steps, so it leaves out the
# tests that disturb others.
verbose() {
  test_only -v -timeout 0 -skip "$(size '^$' "$machine_tests")" "$@" | grep --line-buffered -Ev '^ *=== |^ +--- PASS'
}

# long takes the directory of a package, a pattern of tests, a scale, and flags. The scale 50:0.1 means 50, and 0.1 in a trial.
long() {
  local full trial
  IFS=: read -r full trial <<<"$3"
  (cd "$1" && verbose . -run "$2" -long -scale "$(size "$full" "$trial")" "${@:4}")
}

crash() { long tests/crash "$@"; }

step_crashes() { crash . 1; }
step_cuts() { crash 'TestLogSurvivesEveryCut|TestEngineSurvivesEveryCut' 13; }
step_kills() { crash 'TestKill$|TestBankKill$' 67; }
step_powercuts() { crash 'TestPowerCut$|TestBankPowerCut$' 50:0.1; }
step_mutations() { crash TestMutations 100:0.1; }
step_disks() { crash 'TestFullDisk|TestFailingDevice' 50; }
step_txncuts() { crash TestTransactionsSurviveEveryCut 0.25 -txnshare "$(size 1 0.1)"; }
step_txnfaults() { crash TestTransactionsSurviveFailingOperations 50; }
step_readonly() { crash TestReadOnlyBesideAWriter 40 -count "$(size 5 1)"; }
step_memory() { GOMEMLIMIT=256MiB long stream/tests/producer TestProducingKeepsMemoryFlat 64; }
step_partitions() { long stream/tests/engine TestManyPartitions 10; }
step_kafkadump() { crash TestKafkaDump 1 -kafkadump; }
step_soak() { crash TestSoak 1 -soak "${SOAK:-$(size 30m 15s)}"; }

step_invariants() {
  local flags=(-p 1 -timeout 0 -tags invariants -skip "$(size '^$' "$machine_tests")")
  test_only "${flags[@]}" ./log ./stream ./stream/tests/... ./internal/... -long="$(size true false)"
  (cd tests && test_only "${flags[@]}" ./crash -long="$(size true false)")
}

# The other suites in tests start the go command, or have no plain form.
step_jitter() {
  local flags=(-p 6 -timeout 0 -count "$(size 10 1)")
  .ci/jitter "${flags[@]}" ./...
  (cd tests && ../.ci/jitter "${flags[@]}" ./crash)
}

# Each kind of correct program runs 100 000 times.
step_torture() {
  .ci/jitter -v -timeout 0 ./stream/streamtest -run TestTortureRaisesNoFalseAlarm -long -scale "$(size 5000 5)" | require_tests
}

# Correct and wrong services on six clients, beside two processes that keep the cores busy.
step_services() {
  with_clients verbose -count=1 -run TestTorture -torture -torture.tries "$(size 20 1)" -torture.runs "$(size 1000 1)" \
    -torture.busy "$(size 2 0)"
}

step_fuzzing() {
  local dir failed=0 FUZZTIME=${FUZZTIME:-$(size 10m 1s)}
  for dir in $(with_fuzz_targets); do
    echo "$dir"
    (step_fuzz "$dir") || failed=1
  done
  return "$failed"
}

step_leakprofile() { test_only ./internal/base/callctx -count "$(size 100 1)"; }

step_databases() { test_outbox -timeout 0 -long -scale "$(size 1)"; }

step_command() { test_only -timeout 0 ./cmd/runnel -long -scale "$(size 1)"; }
step_flink() { (cd bench/peers && test_only -timeout 0 . -run TestFlinkRows -flink); }

# At this scale, every operation of a history is followed by an image.
step_journal() {
  crash TestJournalSurvivesEveryCut 16 -count "$(size 2 1)"
  crash 'TestJournalFails|TestJournalSurvivesFailing|TestJournalKeeps|TestJournalForgets|TestJournalTakes|TestJournalDamage' 25
}

step_queues() {
  local model
  for model in TestQueueAsAModel TestJobsAsAModel TestWorkflowsAsAModel; do
    crash "$model" 100:0.1
  done
  crash TestProgramsAsAModel 50:0.1 -seed "$((1 + RANDOM * 32768))"
  long internal/workers/keeper/tests TestWorkersAsAModel 25
  crash 'TestQueue[^A]' 50
  long stream/tests/queue TestQueueCostFollowsOpenRecords 50
}

# A million jobs wait, under kills and power cuts, and on a full disk.
step_backlog() {
  crash TestBacklogSurvivesCrashes 1 -backlog "$(size 1000000 10000)"
  crash TestQueueDrainsAFullDisk 1 -backlogdisk "$(size 400 48)"
}

step_finished() {
  crash TestGCSurvivesEveryCut 10
  long stream/tests/engine TestDeleteFinishedBoundsTheDisk 10:0.3
}

step_takeovers() {
  crash TestRemoteRestoresEveryIncrement 50
  crash TestRemoteSurvives 12 -count "$(size 3 1)"
}

step_backups() {
  crash TestBackupUnderLoad 84
  crash 'TestBackup[^U]' 25
}

# A trial runs only these scenarios of stream/cluster, since the command kafka runs all on one broker.
kafka_sample='TestPolicies|TestSecureBroker|TestBrokersAreKilled|TestSendOffsets'

step_brokers() {
  long stream/cluster "$(size . "$kafka_sample")" 1 -kafka 3
  long stream/cluster 'TestLongRest|TestAssignOutlastsTheExpiry' 1 -kafka 1 -kafka.expire
}

# release takes a version of Kafka, and flags.
release() { long stream/cluster "$(size . "$kafka_sample")" 1 -kafka 1 -kafka.strict -kafka.version "$@"; }

# queue_scenarios takes a version of Kafka. Only stream/job has scenarios that the plain form leaves out. The two that are skipped
# keep a queue under load, and each of their requests would wait for a real broker.
queue_scenarios() {
  local run=(test_only -p 1 -count=1 -timeout 0 -run "$(size . 'TestBridge|TestJobIDs|TestAwait$|TestSkipIfOpenOnEachBackend')")
  "${run[@]}" ./internal/test/small ./stream/tests/queue ./stream/cron -kafka 1 -kafka.version "$1" \
    -skip 'TestMaxWaitUnderLoad|TestDebouncedJobRunsBehindAStandingBacklog'
  "${run[@]}" ./stream/job -kafka 1 -kafka.version "$1" -long
}

step_kafka35() {
  release 3.5.2 -kafka.secure
  queue_scenarios 3.5.2
}

step_kafka44() {
  release 4.4.0 -kafka.secure
  queue_scenarios 4.4.0
}

step_kafka39() {
  release 3.9.1
  cd stream/watermill
  verbose -count=1 -run TestHandlersOfANewGroup . -kafka
}

step_applications() {
  cd stream/wire/interop
  verbose -count=1 -run TestApplications -applications
}

# The third round is the first that kills a broker, and the second deploy is the first that stops before it starts.
step_fleet() { long tests/fleet TestKillsAndFreezes 1:0.1 -fleet; }
step_leaders() { long tests/fleet TestKillsOfLeadersAndCoordinators 1:0.2 -fleet; }
step_keepers() { long tests/fleet 'TestTakeovers|TestOpeningQueues' 1 -fleet -fleet.history "$(size 8640000 200000)"; }
step_deploys() { long tests/fleet TestRollingDeploys 1:0.1 -fleet; }
step_upgrade() { long tests/upgrade TestDeployFromTheRelease 1 -upgrade; }

step_largejobs() { RUNNEL_TEST_FORM=plain verbose ./stream/{job,cron} -long="$(size true false)"; }
step_streams() { long tests/streams . 1:0.1 -streams; }

# The third round is the first that kills a broker.
step_processors() {
  long tests/processors . 1:0.1 -processors
  long tests/processors 'TestMeterOnKafka|TestShardedMeterOnKafka|TestOnABroker' 0.2:0.1 -processors -kafka.version 3.5.2
}

step_wipes() {
  install_minio
  long cmd/runnel TestMinIOKillAndWipe 1 -minio -minio.kills "$(size 200 2)"
}

step_handovers() {
  install_minio
  cd stream/wire/interop
  verbose -count=1 -run TestTakeover -minio -applications
}

step_trickle() {
  long internal/copies/replica/tests TestCostOfATrickle 100
  long internal/copies/replica/tests TestLongOutage 100
}

step_links() { long stream/cluster "$link_tests" 1:0.1; }
step_forwarders() { long cmd/runnel TestForwardersKilled 1 -forward.kills "$(size 120 6)"; }

step_move() {
  long cmd/runnel TestMoveKilled 1 -move.mb "$(size 10000 100)" -move.kills "$(size 50 3)"
  long cmd/runnel TestMoveFullQueueKilled 1 -move.mb 1 -move.jobs "$(size 1000000 20000)"
  long internal/tool/move/tests TestFullQueuesAsAModel 30
}

step_testkit() {
  test_only -timeout 0 ./examples/{shop,kafka_clients} -count "$(size 1000 10)"
  long stream/streamtest 'Torture|History' 50
  long stream/streamtest StepFaultsRaiseNoAlarm 200 # with the line above, over 100 000 runs
}

step_repairs() {
  crash 'TestVerifyHealthy|TestRepairMutations' 25
  long internal/tool/offline . 3
}

step_models() {
  long txn TestReorderedMessages 100
  long group 'Assign|Sticky|Oracle' 20
  long group TestMixedGroupAsAModel 100
  long internal/base/wheel TestFiresAtEveryDelay 32
  long internal/base/wheel TestManyTimers 10
  long stream/tests/producer TestProducersAsAModel 350:0.5
  long stream/tests/consumer TestGroupsAsAModel 350:0.5
  long stream/tests/producer TestTxnsAsAModel 34
  long stream/tests/consumer TestProcessesShareAGroup 125
  crash TestProcessorsAsAModel 50:0.1 -seed "$((1 + RANDOM * 32768))"
  crash TestShardsAsAModel 25:0.1 -seed "$((1 + RANDOM * 32768))"
  crash TestEventTimeAsAModel 40:0.1 -seed "$((1 + RANDOM * 32768))"
}

step_allsystems() {
  local staticcheck target os
  staticcheck=$(build_staticcheck)
  # These are the settings of a release, so this step and the step packaging share their builds for macOS and Windows.
  export CGO_ENABLED=0 GOFLAGS=-trimpath
  for target in darwin/arm64 windows/amd64 linux/386; do
    echo "$target"
    GOOS=${target%/*} GOARCH=${target#*/} go vet ./...
    GOOS=${target%/*} GOARCH=${target#*/} go vet -C tests ./...
  done
  GOOS=freebsd GOARCH=amd64 go vet ./internal/storage/vfs
  # Without its tests and the Linux files, some of the code for other systems looks unused (U1000).
  for os in darwin windows freebsd; do
    GOOS=$os "$staticcheck" -tests=false -checks inherit,-U1000 ./internal/storage/vfs
  done
}

# The log and the processors' state, on 32 bits and on arm64. The step needs an amd64 machine, which runs 386 itself.
step_architectures() {
  local run=(test_only -p 1 -count=1 -timeout 2h ./log ./stream/state)
  command -v qemu-aarch64 >/dev/null || .ci/apt-install qemu-user
  export CGO_ENABLED=0 GOFLAGS='-trimpath -vet=off' # as in the step allsystems, so that the two share builds
  GOARCH=386 "${run[@]}"
  GOARCH=arm64 "${run[@]}" -exec qemu-aarch64 -skip TestReaderBesideAKilledProcess # the kernel cannot start its arm64 child
}

# The Windows build, under Wine: the plain form of the storage, then the long tests on real files, and kills.
step_wine() {
  .ci/wine -timeout 1h ./internal/storage/vfs ./index ./log ./stream ./stream/tests/engine
  .ci/wine -timeout 1h ./stream/tests/engine -long -scale 0.1 -skip Finished \
    -run 'Backup|Retention|Compact|Delete[dRT]|Topic|Reopen|Close|Locked|Verify.*Healthy' | require_tests
  cd tests
  ../.ci/wine -timeout 1h ./crash -long -scale 0.1 \
    -run 'TestKill$|TestBankKill$|TestQueueKill|TestQueuePoisonKills|TestLock' | require_tests
}

# The test uses no network, so the module cache has to be complete first.
step_install() {
  go mod tidy -diff # unlike go mod download, it also fetches what the test's own go mod tidy needs
  in_tests ./install -run TestInstall -long -timeout 0
}

# The workflows are valid, and a release can be tagged and built.
step_packaging() {
  .ci/tool actionlint
  .ci/check-release
}
