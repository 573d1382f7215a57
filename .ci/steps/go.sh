# The steps that need only the go command and the machine: the gate, race, long, fuzz and sabotage.
# shellcheck shell=bash

# test_only is go test that fails if a pattern selects no test of a package. Beside another step, a sound test can exceed the usual
# timeout of 10 minutes.
test_only() { go test -timeout 40m "$@" | require_tests; }

require_tests() {
  local line status=0
  while IFS= read -r line; do
    printf '%s\n' "$line"
    [[ $line != *'[no tests to run]' && $line != 'testing: warning: no tests to run' ]] || status=1
  done
  return "$status"
}

# in_tests is test_only in the module tests.
in_tests() (cd tests && test_only "$@")

# The directories of the modules. That of tools has no packages.
modules=$(find . \( -name testdata -o -name '[._]?*' -o -path ./tools \) -prune -o -name go.mod -print | xargs -n 1 dirname | sort)

# with_tests prints the packages for race, long and fuzz, the lower layers first. It leaves out the modules that test through other
# systems. Those, and the suites in tests, are named in all_steps.
with_tests() {
  local top
  for top in ./{log,index,txn,group,internal,stream,cmd,examples,bench}; do
    find "$top" \( -name testdata -o -path ./bench/peers -o -path ./stream/outbox/drivers \) -prune -o -name '*_test.go' -print |
      sed 's|/[^/]*$||' | LC_ALL=C sort -u
  done
}

# has_long_form reports whether the tests of a package accept -long. Most examples do not.
has_long_form() { grep -qE 'internal/test/kit"|flag.Bool\("long"' "$1"/*.go; }

with_fuzz_targets() {
  local package
  for package in $(with_tests); do
    if grep -q '^func Fuzz' "$package"/*_test.go; then
      echo "$package"
    fi
  done
}

# The README's command.
step_short() { go test -short ./...; }

step_test() {
  local dir failed=0
  for dir in $modules; do
    go test -C "$dir" ./... || failed=1
  done
  return "$failed"
}

# tagged lists the packages of the current module that have files for the build tags invariants and sabotage. The second selects
# the files of both. Pebble also has a tag invariants, so that one would have it compiled and analysed once more.
tagged() {
  local packages dir
  packages=$(go list -e -tags sabotage -f '{{.Dir}}' ./...) || return
  while IFS= read -r dir; do
    if grep -qE '^//go:build.*(invariants|sabotage)' "$dir"/*.go; then
      echo ".${dir#"$PWD"}"
    fi
  done <<<"$packages"
}

# check_module takes the directory of a module and a checker, and runs that on all its files for this system.
check_module() (
  cd "$1"
  "${@:2}" ./...
  packages=$(tagged)
  # shellcheck disable=SC2086 # several packages
  [ -z "$packages" ] || "${@:2}" -tags sabotage $packages
)

# build_staticcheck prints the path of the program. The tools have a module of their own, so that programs that embed Runnel never
# see what they depend on.
build_staticcheck() { go tool -modfile=tools/go.mod -n staticcheck; }

step_lint() {
  local unformatted staticcheck dir
  unformatted=$(gofmt -l .)
  [ -z "$unformatted" ] || { printf 'not formatted:\n%s\n' "$unformatted"; return 1; }
  staticcheck=$(build_staticcheck)
  for dir in $modules; do
    echo "$dir"
    check_module "$dir" go vet
    check_module "$dir" "$staticcheck"
  done
  in_tests ./lint -run TestOtherSystems -long
}

# These tests disturb others: one lowers the kernel's limit on mappings, and one keeps all mounts alive in a namespace.
machine_tests='^(TestFewMappings|TestDiskMapBudgetFollowsTheKernel)$'

step_machine() {
  in_tests ./crash -run "$machine_tests" -long
  test_only ./internal/storage/vfs -run "$machine_tests" -long
}

# Tests that count costs, reach a limit, or try each fault in turn. Under the race detector they would repeat the same few paths for
# minutes, so they run only in the steps without it.
exhaustive='^(TestCreatingIsLinear|TestBackupStreamsTheStore|TestQueueCostFollowsOpenRecords|TestProducingKeepsMemoryFlat'
exhaustive+='|TestLargeGroupsTakeLinearWork|TestDecodingIsBounded|TestCutAtEveryOperation.*|TestDamageInEveryByteOfATable'
exhaustive+='|TestCostOfChildrenAndHistory|TestCostOfARoundDoesNotGrow|TestJournalOfAKillSurvivesEachFailure'
exhaustive+='|TestIdleProcessorWritesNothing|TestQuietStateTopicIsCompacted|TestNothingGrowsWithTheHistory'
exhaustive+='|TestImportIsAllOrNothing|TestImportOfBadFiles|TestFaultsAroundThePreviousCache'
exhaustive+='|TestZerosInTheWriteAheadLog|TestFiresAtEveryDelay.*|TestOracle|TestStickyIsBestOfAll|TestAssignHoldsItsPromises'
exhaustive+='|TestRoundsHaveMoreNotesThanOneJobMay|Test.*TheLimitOfNotes|TestBacklogThatFillsTheDiskDrains'
exhaustive+='|TestLargeNextRecordsOnAFullDisk|TestBacklogOfAnotherKind|TestIdleProcessorLetsKafkaCompact)$'

# The assertions look at every job in every round, so each of these would take a minute. Their other subtests still run.
backlogs='^TestCancelOfReadyJobsSparesHeldOnes$/#01$|^TestTenThousandChildren$/^engine$'

# race is go test with the race detector, which needs cgo. The invariants are asserted in the same run. The detector does not see
# mapped memory, so the tests run on heap memory.
race() { CGO_ENABLED=1 test_only -race -tags invariants,pebblegozstd "$@"; }

# The plain form of a package, with the race detector. Within a package's directory, go test shows each failure at once.
step_race() {
  local skip="$exhaustive|$backlogs|$machine_tests"
  cd "$1"
  case $1 in
    ./internal/storage/vfs) race -skip "$skip" -long ;; # mounts are used only with -long
    ./stream/cluster)
      race -skip "$skip|$link_tests" -long # the fake cluster is used only with -long
      race -skip "$skip" -run "$link_tests"
      ;;
    ./stream/wire)
      race -skip "$skip|^TestFranzGo"
      race -run ^TestFranzGo -cpu 1 # see "Timers in virtual time" in docs/dev/testing.md
      ;;
    ./tests/crash) race_crash ;;
    *) race -skip "$skip" ;;
  esac
}

# Two tests of stream/job fill a disk with each of six loads. The command long keeps one, and the step largejobs of -long has these too.
further_loads='^(TestBacklogThatFillsTheDiskDrains|TestHistoryGivesWayToASteadyProducer)$/^(plain|ids|large_.*|two_queues)$'

# The long form of a package. Where that would take over some minutes, it has fewer rounds, and a step of -long has all.
step_long() {
  local run=(test_only -long -skip "$machine_tests")
  case $1 in
    ./tests/crash) crash_suite; return ;;
    ./tests/install) in_tests -count=1 ./install -long -skip ^TestInstall; return ;; # -long has the step install
  esac
  export RUNNEL_TEST_FORM=plain # no real syncs, since only simulated disks lose power here: see kit.PlainForm
  if [[ $1 == ./stream* ]]; then
    export CGO_ENABLED=1 # with cgo, the limits of the tests on Go's heap leave no room for pebble's caches
  fi
  cd "$1"
  case $1 in
    ./cmd/runnel) "${run[@]}" -scale 0.1 ;;
    ./log) "${run[@]}" -scale 0.25 ;;
    ./stream/job | ./stream/cron) "${run[@]}" -scale 0.25 -skip "$further_loads" ;;
    ./stream | ./stream/tests/* | ./group | ./txn) "${run[@]}" -scale 0.5 ;;
    ./stream/cluster)
      "${run[@]}" -skip "$link_tests"
      "${run[@]}" -run "$link_tests" -scale 0.1
      ;;
    *) "${run[@]}" ;;
  esac
}

# The crash tests need several scales, and one link serves them all.
race_crash() {
  local binary=$results/crash.test failed=0
  race -c -o "$binary" .
  run() { "$binary" -test.timeout 40m -test.run "$@" 2>&1 | require_tests || failed=1; }
  run 'UnderLoad|TestTransactionsSurviveF' -scale 3
  run 'Linearizable$|TestQueueAsAModel|TestWorkflowsAsAModel' -scale 5
  run LinearizableAcrossStops -scale 10
  run TestTransactionsSurviveEveryCut -scale 2 -txnshare 0.02
  run TestJournalFailsAlone -scale 2
  run 'TestRemoteRestores|TestRemoteSurvivesEveryPause|TestRemoteWriter|TestRemoteStoreThat'
  return "$failed"
}

# fuzz takes a test binary and one of its targets.
# Go sometimes reports the end of the time as a failure, with no input that fails.
fuzz() {
  local out
  if ! out=$("$1" -test.run '^$' -test.fuzz "^$2\$" -test.fuzztime "${FUZZTIME:-1s}" -test.fuzzminimizetime 20x \
    -test.fuzzcachedir "$(go env GOCACHE)/fuzz/runnel" </dev/null 2>&1); then
    if grep -q 'Failing input' <<<"$out" || ! grep -q 'context deadline exceeded' <<<"$out"; then
      printf '%s\n' "$out"
      # The file with the input does not outlive a CI machine.
      sed -n 's/^ *Failing input written to //p' <<<"$out" | xargs -r head -c 20000
      return 1
    fi
  fi
  echo "$2: $(grep '^fuzz: ' <<<"$out" | tail -n 1)"
}

# The fuzz targets of a package, one after the other. Unlike go test -fuzz, the build instruments only this module, so the
# dependencies are not compiled again.
step_fuzz() {
  local binary target failed=0
  binary=$(mktemp -p "$results")
  export CGO_ENABLED=0 # no target needs it, and each link would take longer
  cd "$1"
  test_only -c -o "$binary" -ldflags=-w -gcflags "$(go list -m)/...=$compiler_flags -d=libfuzzer" . || return
  for target in $(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' ./*_test.go); do
    fuzz "$binary" "$target" || failed=1
  done
  rm "$binary"
  return "$failed"
}

# install_file_systems installs what the tests with mounts need. Without root or Debian, those tests skip what is missing.
install_file_systems() {
  if [ "$EUID" -eq 0 ] && command -v apt-get >/dev/null; then
    .ci/apt-install btrfs-progs e2fsprogs squashfs-tools strace xfsprogs
  fi
}

# The long form of the crash suites, at half their rounds. They skip what the machine cannot do, and say so. The old
# directories have no longer form than that of the step test. Unlike the README's command, they have cgo, as the programs of most
# users do: pebble's memory then lies outside Go's heap.
crash_suite() {
  local seed
  install_file_systems
  CGO_ENABLED=1 in_tests -v ./crash -long -scale 0.5 -skip "$machine_tests|^TestOldDirectories$" |
    grep --line-buffered -v '^ *=== '
  # The models of programs and of processors have had their fixed seeds. These follow from the commit, or are 1 without git.
  seed=$((1 + 16#$(git rev-parse HEAD 2>/dev/null | cut -c 1-8 | grep . || echo 0)))
  echo "the seeds from $seed on"
  in_tests -count=1 ./crash -run '^Test(Programs|Processors|EventTime|Shards)AsAModel$' -scale 2 -seed "$seed"
  # An engine with many partitions creates them in another order. Two tests expect the usual one.
  RUNNEL_MANY_LOGS=1 in_tests -count=1 ./crash -skip '^Test(Traces|JournalDamage)$'
  # Segments are taken away under their readers, and what was mapped faults when it is touched.
  in_tests -count=1 -tags sabotage ./crash -run Readers -long
}

# The tests bite: each promise that can be broken on purpose is noticed.
step_sabotage() {
  cd "$1"
  test_only -count=1 -v -tags sabotage . -run TestSabotage | grep --line-buffered -v '^=== '
}
