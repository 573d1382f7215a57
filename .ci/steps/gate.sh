# The steps of the gate. choice.sh says when each runs, and "The gate" in docs/dev/testing.md describes them.
# shellcheck shell=bash

# test_only is go test without its own run of vet, which would analyse all dependencies again for each kind of build.
# It fails if a pattern selects no test of a package. Beside two other steps, a sound test can exceed the usual timeout of 10 minutes.
test_only() { go test -vet=off -timeout 40m "$@" | require_tests; }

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

# The README's command. The step vet includes the checks that it would add.
step_test() { go test -vet=off ./...; }

# The same packages, with the tests that have a build tag. With -run, no slow test is skipped.
step_alltests() { test_only -tags alltests -run . ./...; }

# The suites of the module tests, and a check of the types for other systems, which needs no build.
step_short() {
  local failed=0
  in_tests ./... || failed=1
  in_tests ./install -run 'TestReadmeProgram|TestReadmeSnippet|TestTutorial' -long || failed=1
  in_tests ./lint -run 'TestOtherSystems|TestPeers' -long || failed=1
  return "$failed"
}

# These tests disturb others: one lowers the kernel's limit on mappings, and one keeps all mounts alive in a namespace.
machine_tests='^(TestFewMappings|TestDiskMapBudgetFollowsTheKernel)$'

step_machine() {
  in_tests ./crash -run "$machine_tests" -long
  test_only ./internal/storage/vfs -run "$machine_tests" -long
}

# The directories of the modules that the gate checks. The module tools has no packages. All of bench/peers would
# compile SQLite and NATS, so the step short checks its types, and the step peers does the rest.
modules=$(find . \( -name testdata -o -name '[._]?*' \) -prune -o -name go.mod -print | xargs -n 1 dirname | sort |
  grep -Fvx -e ./tools -e ./bench/peers)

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
  echo "$1"
  cd "$1"
  "${@:2}" -tags alltests ./...
  packages=$(tagged)
  # shellcheck disable=SC2086 # several packages
  [ -z "$packages" ] || "${@:2}" -tags sabotage,alltests $packages
)

# build_staticcheck prints the path of the program. The tools have a module of their own, so that programs that embed Runnel never
# see what they depend on.
build_staticcheck() { go tool -modfile=tools/go.mod -n staticcheck; }

step_vet() {
  local dir unformatted
  unformatted=$(gofmt -l .)
  [ -z "$unformatted" ] || { printf 'not formatted:\n%s\n' "$unformatted"; return 1; }
  for dir in $modules; do
    check_module "$dir" go vet
  done
}

step_staticcheck() {
  local staticcheck dir
  staticcheck=$(build_staticcheck)
  for dir in $modules; do
    check_module "$dir" "$staticcheck"
  done
}

# The benchmark with its alternatives. The step flink of -long has the rows that need Java.
step_peers() {
  check_module bench/peers go vet
  check_module bench/peers "$(build_staticcheck)"
  go test -C bench/peers -vet=off ./...
}

# The examples that are servers, with the race detector.
step_demos() { in_tests -count=1 ./install -run '^TestDemos$' -long; }

# find_postgres sets postgres to the directory of PostgreSQL's programs. It takes a directory, into which it unpacks them if need be.
find_postgres() {
  local root=$1 programs=(/usr/lib/postgresql/*/bin/initdb)
  if [ ! -x "${programs[-1]}" ]; then
    .ci/postgres "$root" postgresql
    programs=("$root"/usr/lib/postgresql/*/bin/initdb)
  fi
  postgres=${programs[-1]%/*}
  LD_LIBRARY_PATH=$(printf '%s:' "$root"{,/usr}/lib/*-linux-gnu*)$root/usr/lib
  export LD_LIBRARY_PATH
}

# with_clients takes a command that runs the tests of stream/wire/interop, and adds the flags for all clients and for PostgreSQL.
with_clients() (
  dir=${XDG_CACHE_HOME:-$HOME/.cache}/runnel-clients
  stream/wire/interop/install.sh "$dir"
  root=$(mktemp -d)
  trap 'rm -r "$root"' EXIT
  find_postgres "$root"
  cd stream/wire/interop
  "$@" -clients "$dir" -postgres "$postgres"
)

# Kafka clients of other languages, against stream/wire.
step_clients() { with_clients test_only -count=1 .; }

# unpack takes a Debian package and the path of a program in it, and puts that program on the PATH of the step.
# Installing the package would start a server.
unpack() {
  local program=${2##*/}
  local dir=${XDG_CACHE_HOME:-$HOME/.cache}/runnel-$program
  PATH=$PATH:$dir${2%/*}
  command -v "$program" >/dev/null && return
  mkdir -p "$dir"
  (
    cd "$dir"
    apt-get download -qq "$1" || { apt-get update -qq && apt-get download -qq "$1"; }
    dpkg --fsys-tarfile "$1"_*.deb | tar -x ".$2"
    rm "$1"_*.deb
  )
}

# The page of stream/web behind nginx, which the test starts on loopback and stops.
step_proxy() {
  unpack nginx /usr/sbin/nginx
  test_only -count=1 ./stream/web -run '^TestNginx$' -nginx
}

# test_outbox takes flags for the tests of stream/outbox/drivers, which start PostgreSQL and Pgpool-II on loopback and stop them.
# The tag brings the switches that break the outbox on purpose.
test_outbox() (
  root=$(mktemp -d)
  trap 'rm -r "$root"' EXIT
  pgpool=$(command -v pgpool || true)
  if [ -z "$pgpool" ] && command -v apt-get >/dev/null; then # elsewhere than on Debian, its test is skipped
    .ci/postgres "$root" pgpool2
    pgpool=$root/usr/sbin/pgpool
  fi
  find_postgres "$root"
  cd stream/outbox/drivers
  test_only -count=1 -tags sabotage . -postgres "$postgres" -pgpool "$pgpool" "$@"
)

# The outbox with SQLite, PostgreSQL and Pgpool-II, and its sabotage switches.
step_outbox() { test_outbox; }

# install_minio puts conda-forge's build of MinIO on the PATH of the step. Without micromamba it compiles that release.
install_minio() {
  local version=2025.01.20.14.49.07
  local dir=${XDG_CACHE_HOME:-$HOME/.cache}/runnel-minio-$version
  PATH=$PATH:$dir/bin
  command -v minio >/dev/null && return
  if command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$dir" --channel conda-forge "minio-server=$version"
  else
    GOBIN=$dir/bin go install github.com/minio/minio@RELEASE.2025-01-20T14-49-07Z
  fi
}

# The remote copy in MinIO, which the tests start on loopback and stop.
step_remote() {
  install_minio
  test_only -count=1 ./stream/remote/bucket -minio
  test_only -count=1 ./cmd/runnel -run '^TestMinIO' -minio
}

# The manual's alert rules.
step_alerts() {
  unpack prometheus /usr/bin/promtool
  promtool check rules docs/operating/alerts.yml
  promtool test rules stream/prom/testdata/alerts_*test.yml
}

# Headless Chromium drives the page of stream/web.
step_browser() {
  command -v chromedriver >/dev/null || .ci/apt-install chromium chromium-driver
  test_only -count=1 -failfast -timeout 20m ./stream/web -run '^TestBrowser$' -browser
}

# The tests of stream/cluster behind simulated links. The step links of -long has all their rounds.
link_tests='^Test(Far.*|Forward.*|.*SlowLink|.*BehindALink.*|.*ShrinkAndGrow)$'

# The scenarios of stream/cluster, with one real broker. The step long:stream/cluster has their other backends.
step_kafka() { test_only -count=1 ./stream/cluster -long -kafka 1 -skip "$link_tests|/^(memory|disk|wire|kfake)$"; }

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
# mapped memory, so the tests run on heap memory. With it, the scenarios of queues run on all backends.
race() { CGO_ENABLED=1 test_only -race -tags invariants,pebblegozstd,alltests "$@"; }

# The short form of a package, with the race detector. Within a package's directory, go test shows each failure at once.
step_race() {
  local skip="$exhaustive|$backlogs|$machine_tests"
  cd "$1"
  case $1 in
    internal/storage/vfs) race -skip "$skip" -long ;; # mounts are used only with -long
    stream/cluster)
      race -skip "$skip|$link_tests" -long # the fake cluster is used only with -long
      race -skip "$skip" -run "$link_tests"
      ;;
    stream/wire)
      race -skip "$skip|^TestFranzGo"
      race -run ^TestFranzGo -cpu 1 # see "Timers in virtual time" in docs/dev/testing.md
      ;;
    *) race -skip "$skip" ;;
  esac
}

# Two tests of stream/job fill a disk with each of six loads. The gate keeps one load, and the step largejobs of -long has these too.
further_loads='^(TestBacklogThatFillsTheDiskDrains|TestHistoryGivesWayToASteadyProducer)$/^(plain|ids|large_.*|two_queues)$'

# The long form of a package. Where that would take most of the gate's time, it has fewer rounds, and a step of -long has all.
step_long() {
  local run=(test_only -tags alltests -long -skip "$machine_tests")
  export RUNNEL_TEST_FORM=plain # no real syncs, since only simulated disks lose power here: see kit.PlainForm
  if [[ $1 == stream* ]]; then
    export CGO_ENABLED=1 # with cgo, the limits of the tests on Go's heap leave no room for pebble's caches
  fi
  cd "$1"
  case $1 in
    cmd/runnel) "${run[@]}" -scale 0.1 ;;
    log) "${run[@]}" -scale 0.25 ;;
    stream/job | stream/cron) "${run[@]}" -scale 0.25 -skip "$further_loads" ;;
    stream | stream/tests/* | group | txn) "${run[@]}" -scale 0.5 ;;
    stream/cluster)
      "${run[@]}" -skip "$link_tests"
      "${run[@]}" -run "$link_tests" -scale 0.1
      ;;
    *) "${run[@]}" ;;
  esac
}

# The crash tests need several scales, and one link serves them all.
step_crash_race() {
  local binary=$results/crash.test failed=0
  cd tests/crash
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
  if ! out=$("$1" -test.run '^$' -test.fuzz "^$2\$" -test.fuzztime "$FUZZTIME" -test.fuzzminimizetime 20x \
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
  test_only -c -o "$binary" -tags alltests -ldflags=-w -gcflags "$(go list -m)/...=$compiler_flags -d=libfuzzer" . || return
  for target in $(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' ./*_test.go); do
    fuzz "$binary" "$target" || failed=1
  done
  rm "$binary"
  return "$failed"
}

# The long form of the crash suites, at half their rounds. They skip what the machine cannot do, and say so. The old
# directories have no longer form than that of the step short. Unlike the README's command, they have cgo, as the programs of most
# users do: pebble's memory then lies outside Go's heap.
step_crash() {
  local seed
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
  in_tests -count=1 -v -tags sabotage ./crash -run TestSabotage | grep --line-buffered -v '^=== '
  test_only -count=1 -v -tags sabotage ./stream/streamtest -run TestSabotage | grep --line-buffered -v '^=== '
}
