# The steps of the gate, and which of them a run takes. "The gate" in docs/dev/testing.md describes each.
# shellcheck shell=bash

# Every run has the common steps, and one of the groups, whose steps run between the early and the late ones. The late ones are
# short, so that both lanes end together.
early_steps=(test race staticcheck)
late_steps=(vet short model fmt)
groups=(
  'machine crash sabotage systems'
  'race_library race_crash'
  'race_stream'
  'suites fuzz'
  'suites_stream'
  'outbox modules kafka clients browser remote proxy alerts'
)

# A step also runs if a file in one of its own folders has changed.
declare -A folders=(
  [alerts]='docs/operating/alerts.yml stream/prom'
  [browser]='stream/web internal/tool/pages'
  [clients]='stream/wire'
  [crash]='tests/crash'
  [kafka]='stream/cluster'
  [machine]='internal/storage/vfs'
  [modules]='stream/otel stream/watermill examples/outbox bench/peers bench/nexmark :!*/go.mod'
  [outbox]='stream/outbox'
  [proxy]='stream/web'
  [remote]='stream/remote'
  [sabotage]='internal/base/sabotage'
  [systems]='bench/peers'
)

# The CPU time that a step may take with an empty build cache, and the time that a run without -all may last on two cores.
# The unit is the fixed compile of .ci/unit.
declare -A budgets=(
  [test]=650 [race]=600 [staticcheck]=480 [vet]=150 [short]=120 [model]=45 [fmt]=5
  [machine]=30 [crash]=850 [sabotage]=400 [systems]=50
  [race_library]=800 [race_crash]=400
  [race_stream]=800
  [suites]=350 [fuzz]=420
  [suites_stream]=850
  [outbox]=120 [modules]=80 [kafka]=100 [clients]=100 [browser]=80 [remote]=40 [proxy]=15 [alerts]=15
)
run_budget=1400

# test_only is go test without its own run of vet, which would analyse all dependencies again for each kind of build.
# It fails if a pattern selects no test of a package.
test_only() { go test -vet=off "$@" | require_tests; }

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

# The short form of the suites that the README's command leaves out. The step model has the models of programs and of processors.
step_short() {
  local failed=0
  in_tests ./... -skip '^Test(Programs|Processors|EventTime|Shards)AsAModel$' || failed=1
  test_only -tags benchtests ./bench/... || failed=1
  in_tests ./install -run 'TestReadmeProgram|TestReadmeSnippets|TestTutorial' -long || failed=1
  return "$failed"
}

# The models of programs and of processors, with fixed seeds and with as many that follow from the commit.
step_model() {
  local seed
  for seed in 1 "$commit_number"; do
    echo "the seeds from $seed on"
    in_tests -count=1 ./crash -run '^Test(Programs|Processors|EventTime|Shards)AsAModel$' -scale 2 -seed "$seed"
  done
}

# These tests disturb others: one lowers the kernel's limit on mappings, and one keeps all mounts alive in a namespace.
machine_tests='^(TestFewMappings|TestDiskMapBudgetFollowsTheKernel)$'

step_machine() {
  in_tests ./crash -run "$machine_tests" -long
  test_only ./internal/storage/vfs -run "$machine_tests" -long
}

step_fmt() {
  local bad
  bad=$(gofmt -l .)
  [ -z "$bad" ] || { printf 'not formatted:\n%s\n' "$bad"; return 1; }
}

# The directories of the modules that the gate checks. The module tools has no packages. All of bench/peers would
# compile SQLite and NATS, so the step systems checks its types, and the step programs of -long does the rest.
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
  "${@:2}" -tags benchtests ./...
  packages=$(tagged)
  # shellcheck disable=SC2086 # several packages
  [ -z "$packages" ] || "${@:2}" -tags sabotage $packages
)

# build_staticcheck prints the path of the program. The tools have a module of their own, so that programs that embed Runnel never
# see what they depend on.
build_staticcheck() { go tool -modfile=tools/go.mod -n staticcheck; }

lint_module() {
  check_module "$1" go vet
  check_module "$1" "$(build_staticcheck)"
}

step_vet() {
  local dir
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

# The tests of the nested modules. The steps short and outbox have those of tests and stream/outbox/drivers.
step_modules() {
  local dir
  for dir in $(grep -Fvx -e . -e ./tests -e ./stream/outbox/drivers <<<"$modules"); do
    go test -C "$dir" -vet=off ./...
  done
  (cd bench/peers && test_only ./systems/runnelwire ./nexmarksql)
}

# Kafka clients of other languages, against stream/wire.
step_clients() {
  local dir=${XDG_CACHE_HOME:-$HOME/.cache}/runnel-clients
  stream/wire/interop/install.sh "$dir"
  (cd stream/wire/interop && test_only -count=1 . -clients "$dir")
}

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
  programs=(/usr/lib/postgresql/*/bin/initdb)
  if [ ! -x "${programs[-1]}" ]; then
    .ci/postgres "$root" postgresql
    programs=("$root"/usr/lib/postgresql/*/bin/initdb)
  fi
  LD_LIBRARY_PATH=$(printf '%s:' "$root"{,/usr}/lib/*-linux-gnu*)$root/usr/lib
  export LD_LIBRARY_PATH
  cd stream/outbox/drivers
  test_only -count=1 -tags sabotage . -postgres "${programs[-1]%/*}" -pgpool "$pgpool" "$@"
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

# The tests of stream/cluster behind simulated links. The gate has their short form, and the step links of -long the long one.
link_tests='^Test(Far.*|Forward.*|.*SlowLink|.*BehindALink.*|.*ShrinkAndGrow)$'

# The scenarios of stream/cluster, with one real broker. The step race_stream has their other backends.
step_kafka() {
  test_only -count=1 ./stream/cluster -long -kafka 1 -skip "$link_tests|/^(memory|disk|wire|kfake)$"
  test_only ./stream/cluster -run "$link_tests" # the step test runs only a sample of them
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
# The step suites_stream runs these.
backlogs='^TestCancelOfReadyJobsSparesHeldOnes$/#01$|^TestTenThousandChildren$/^engine$'

# race is go test with the race detector, which needs cgo. The invariants are asserted in the same run. The detector does not see
# mapped memory, so the tests run on heap memory. With it, the scenarios of queues run on all backends.
race() { CGO_ENABLED=1 test_only -race -tags invariants,pebblegozstd -timeout 45m "$@"; }

# The scenarios that reach most of the engine, from the public API down to the disk.
far_reaching=(./stream/tests/{producer,consumer,queue})

step_race() {
  if [ -n "${RACE:-}" ]; then
    # shellcheck disable=SC2086 # several patterns
    race $RACE
  else
    race -skip "$exhaustive|$backlogs" "${far_reaching[@]}"
  fi
}

# The packages outside stream. internal/storage/batch and internal/kafka start no goroutines, and are left out. The step race_tools
# of -long has the command and internal/tool.
step_race_library() {
  local packages failed=0
  packages=$(go list ./{internal,index,log,group,txn}/... | grep -Ev '/internal/(storage/vfs|storage/batch|kafka|test/.*|tool/.*)$')
  # shellcheck disable=SC2086 # several packages
  race -skip "$exhaustive" $packages ./internal/test/small ./stream/state || failed=1
  race ./internal/storage/vfs -long -skip "$machine_tests" || failed=1 # mounts are used only with -long
  return "$failed"
}

# The subtests in which an elected instance keeps the queue.
elected_tests='/^elected$'

# The packages in stream that the step race leaves out. The steps race_jobs and race_links of -long have further tests of them.
step_race_stream() {
  local packages failed=0
  packages=$(go list ./stream/... | grep -Fvx "$(go list "${far_reaching[@]}" ./stream/{cluster,job,state})")
  # shellcheck disable=SC2086 # several packages
  race -skip "$exhaustive|^TestFranzGo" $packages || failed=1
  race ./stream/job -skip "$exhaustive|$backlogs|$elected_tests" || failed=1
  race ./stream/wire -run ^TestFranzGo -cpu 1 || failed=1                 # see "Timers in virtual time" in docs/dev/testing.md
  race ./stream/cluster -long -skip "$exhaustive|$link_tests" || failed=1 # the fake cluster is used only with -long
  race ./stream/cluster -run ^TestForward || failed=1
  return "$failed"
}

# The crash tests need several scales, and one link serves them all.
step_race_crash() {
  local binary=$results/race_crash/crash.test failed=0
  cd tests/crash
  race -c -o "$binary" .
  run() { "$binary" -test.timeout 45m -test.run "$@" 2>&1 | require_tests || failed=1; }
  run 'UnderLoad|TestTransactionsSurviveF' -scale 3
  run 'Linearizable$|TestQueueAsAModel|TestWorkflowsAsAModel' -scale 5
  run LinearizableAcrossStops -scale 10
  run TestTransactionsSurviveEveryCut -scale 2 -txnshare 0.02
  run TestJournalFailsAlone -scale 2
  run 'TestRemoteRestores|TestRemoteSurvivesEveryPause|TestRemoteWriter|TestRemoteStoreThat'
  return "$failed"
}

# Only types are checked, which needs no build. The step allsystems of -long runs vet and staticcheck.
step_systems() { in_tests -count=1 ./lint -run 'TestOtherSystems|TestPeers' -long; }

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

# Every fuzz target of the module, one after the other. One build makes all binaries. Unlike go test -fuzz, it
# instruments only this module, so the dependencies are not compiled again.
step_fuzz() {
  local packages binaries dir target failed=0
  export CGO_ENABLED=0 # no target needs it, and each link would take longer
  packages=$(grep -rl --include '*_test.go' '^func Fuzz' . | xargs dirname | sort -u)
  binaries=$(mktemp -d)
  # shellcheck disable=SC2086 # several packages
  test_only -c -o "$binaries/" -tags benchtests -ldflags=-w -gcflags "$(go list -m)/...=$compiler_flags -d=libfuzzer" $packages
  for dir in $packages; do
    echo "$dir"
    for target in $(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' "$dir"/*_test.go); do
      (cd "$dir" && fuzz "$binaries/${dir##*/}.test" "$target") || failed=1
    done
  done
  rm -r "$binaries"
  return "$failed"
}

# The largest tests of stream/state. The step largestates of -long has their long form.
large_states='^(TestManySmallProcessors|TestTrafficOfShards|TestQuietStateTopicIsCompacted|TestIdleProcessorWritesNothing'
large_states+='|TestAYearByHourDayAndMonth|TestJSONOfRandomTypes|TestGuideFromAMapToKeys)$'

# Two tests of stream/job fill a disk with each of six loads. The gate keeps one load, and the step largejobs of -long has these too.
further_loads='^(TestBacklogThatFillsTheDiskDrains|TestHistoryGivesWayToASteadyProducer)$/^(plain|ids|large_.*|two_queues)$'

# long_forms takes a pattern of directories, and runs those of their tests that do more with -long. It leaves out the packages that
# have a step of their own: stream/cluster runs in the steps race_stream and kafka. The steps programs, invariants and
# largejobs of -long have what is left out of the command, and the full number of random rounds.
long_forms() {
  local list dir tests failed=0
  list=$(in_tests -v ./lint -run TestLongForms -listlong | grep -E "^long ($1)[ /]") || return
  while read -r _ dir tests; do
    case $dir in
      stream/cluster | internal/test/*) ;;
      log) test_only ./log -run "$tests" -long -scale 0.25 </dev/null || failed=1 ;;
      stream/job | stream/cron)
        test_only -timeout 20m "./$dir" -run "$tests" -skip "$further_loads" -long -scale 0.25 </dev/null || failed=1
        ;;
      stream/state) test_only -timeout 20m "./$dir" -run "$tests" -skip "$large_states" -long </dev/null || failed=1 ;;
      stream | stream/tests/* | group | txn) test_only -timeout 20m "./$dir" -run "$tests" -long -scale 0.5 </dev/null || failed=1 ;;
      *) test_only -timeout 20m -tags benchtests "./$dir" -run "$tests" -skip "$machine_tests" -long </dev/null || failed=1 ;;
    esac
  done <<<"$list"
  return "$failed"
}

# The next two steps make no real syncs, since only simulated disks lose power in them: see kit.ShortForm.
step_suites() {
  local failed=0
  export RUNNEL_TEST_FORM=short
  long_forms 'bench|group|index|internal|log|txn' || failed=1
  test_only ./cmd/runnel -run '^TestServersActAsADirectory$' -long || failed=1
  test_only ./examples/{quickstart,exactly_once} -long || failed=1
  return "$failed"
}

# With cgo, the limits of the tests on Go's heap leave no room for pebble's caches.
step_suites_stream() {
  local failed=0
  export RUNNEL_TEST_FORM=short CGO_ENABLED=1
  long_forms stream || failed=1
  test_only ./stream/job -run . || failed=1 # with -run, the scenarios use all backends
  test_only ./stream/tests/queue -run '^TestCancelOfReadyJobsSparesHeldOnes$' || failed=1
  return "$failed"
}

# The long form of the crash suites, at half their rounds. They skip what the machine cannot do, and say so. The old
# directories have no longer form than that of the step short. Unlike the README's command, they have cgo, as the programs of most
# users do: pebble's memory then lies outside Go's heap.
step_crash() {
  CGO_ENABLED=1 in_tests -v -timeout 40m ./crash -long -scale 0.5 -skip "$machine_tests|^TestOldDirectories$" | grep -v '^ *=== '
  # Segments are taken away under their readers, and what was mapped faults when it is touched.
  in_tests -count=1 -tags sabotage ./crash -run Readers -long
}

# The tests bite: each promise that can be broken on purpose is noticed.
step_sabotage() {
  in_tests -count=1 -v -tags sabotage ./crash -run TestSabotage | grep -v '^=== '
  test_only -count=1 -v -tags sabotage ./stream/streamtest -run TestSabotage | grep -v '^=== '
}
