# Which steps of the gate a change needs, and in which order. A step runs if a package that it covers has changed.
# tests/lint fails if no step covers a package.
# shellcheck shell=bash

# No step starts after so many seconds, and those that still run at the deadline are stopped.
last_start=$((35 * 60))
deadline=$((44 * 60))

# These steps run for every change. The first is the README's command.
always=(test alltests short vet staticcheck)

# The limits on the time excuse all steps but these. The gate fails unless they have passed.
required=(test alltests)

# A package with tests has the steps race:DIR, long:DIR and fuzz:DIR, which cover it. The two tables below say what else a step covers.
# As for the go command, x/... means x and all packages below it. A file outside all packages is named by its path.
engine='go.mod log index txn group stream internal/storage/... internal/base/... internal/kafka internal/client internal/backend
  internal/bound internal/broker internal/internals internal/owntopic'
queues='internal/queue/... internal/workers/...'
processors='internal/processor/... stream/state'
crash_tested="$engine $queues $processors internal/copies/... internal/tool/offline stream/job stream/cron stream/remote stream/wire
  stream/cluster stream/streamtest tests/crash"

# Pairs of a package, and the further packages that its race detector and its long form cover.
exercised=(
  stream/state 'internal/processor/... internal/owntopic internal/client stream'
  internal/queue 'internal/queue/...'
  stream/tests/producer "$engine internal/test/rig"
  stream/tests/consumer "$engine internal/test/rig"
  stream/tests/queue "$engine $queues internal/test/rig internal/test/backendtest"
  stream/tests/engine "$engine internal/copies/... internal/test/rig internal/test/livedir"
  stream/job "$queues internal/client stream internal/test/backendtest internal/test/storedflows"
  stream/cron "$queues internal/owntopic"
  stream/wire 'go.mod internal/bound internal/broker internal/kafka group txn internal/intercept'
  stream/cluster 'go.mod stream internal/client internal/base/gauge internal/owntopic internal/workers/... internal/test/slowlink'
  internal/workers/keeper/tests "$queues"
  internal/workers/elected/tests "$queues"
  internal/copies/replica/tests 'internal/copies/... stream/remote'
  internal/tool/move/tests 'internal/tool/move'
  internal/tool/perf 'internal/tool/perf/... internal/tool/chart internal/tool/host internal/tool/stats'
  internal/test/small 'stream/inspect internal/base/callctx internal/test/memstore internal/test/realkafka examples/device/turnstile
    examples/relay/... examples/webhooks/... internal/bound'
  stream/streamtest "$processors stream stream/job internal/test/history stream/wire internal/intercept internal/witness internal/torture/..."
  internal/torture 'internal/torture/...'
  stream/web 'internal/tool/pages'
  cmd/runnel 'internal/tool/... internal/processor/look internal/processor/export internal/processor/repair internal/torture/...'
  bench/internal/versus 'bench bench/internal/... bench/nexmark bench/store bench/systems/... internal/tool/chart internal/tool/host'
)

# Pairs of a suite, and the packages that it covers.
suites=(
  crash_race "$crash_tested"
  sabotage "$crash_tested"
  kafka 'go.mod stream/cluster internal/client internal/workers/... internal/tool/move internal/test/realkafka'
  clients 'stream/wire/... internal/broker internal/kafka group txn internal/processor/placement internal/intercept internal/torture/...'
  outbox 'stream/outbox/... internal/test/realpostgres'
  remote 'go.mod stream/remote/... internal/copies/... cmd/runnel internal/test/realminio'
  browser 'stream/web internal/tool/pages'
  proxy 'stream/web internal/tool/pages'
  alerts 'stream/prom docs/operating/alerts.yml'
  demos 'examples/broker examples/dashboard examples/device'
  peers 'bench/peers/... bench/nexmark'
  trial:processors "$processors examples/meter tests/processors"
  trial:streams "$processors tests/streams"
  trial:fleet 'internal/workers/... tests/fleet'
  trial:upgrade 'internal/workers/... tests/upgrade'
)

# with_tests prints the packages that have steps of their own, the lower layers first. The others have a suite.
with_tests() {
  local top
  for top in log index txn group internal stream cmd examples bench; do
    find "$top" \( -name testdata -o -path bench/peers -o -path stream/outbox/drivers \) -prune -o -name '*_test.go' -print |
      sed 's|/[^/]*$||' | LC_ALL=C sort -u
  done
}

# has_long_form reports whether the tests of a package accept -long. Most examples do not.
has_long_form() { grep -qE 'internal/test/kit"|flag.Bool\("long"' "$1"/*.go; }

# coverage prints each step with the packages that it covers, in the order in which the steps start.
coverage() {
  local i dir
  echo 'machine internal/storage/vfs log tests/crash'
  echo "crash ${crash_tested//$'\n'/}"
  for dir in $(with_tests); do
    echo "race:$dir $dir"
    if has_long_form "$dir"; then
      echo "long:$dir $dir"
    fi
  done
  for ((i = 0; i < ${#exercised[@]}; i += 2)); do
    echo "race:${exercised[i]} ${exercised[i + 1]//$'\n'/}"
    echo "long:${exercised[i]} ${exercised[i + 1]//$'\n'/}"
  done
  for ((i = 0; i < ${#suites[@]}; i += 2)); do
    echo "${suites[i]} ${suites[i + 1]//$'\n'/}"
  done
  for dir in $(with_fuzz_targets); do
    echo "fuzz:$dir $dir"
  done
}

with_fuzz_targets() {
  local dir
  for dir in $(with_tests); do
    if grep -q '^func Fuzz' "$dir"/*_test.go; then
      echo "$dir"
    fi
  done
}

all_steps() {
  printf '%s\n' "${always[@]}"
  coverage | awk '!seen[$1]++ { print $1 }'
}

# covering reads packages, one on each line. For each step that covers one of them, it prints the step and the package.
covering() {
  awk '
    FILENAME == ARGV[1] { changed[$0]; next }
    {
      for (i = 2; i <= NF; i++) {
        tree = $i
        is_tree = sub(/\.\.\.$/, "", tree)
        for (package in changed) {
          if (package == $i || (is_tree && index(package "/", tree) == 1)) print $1, package
        }
      }
    }' <(cat; echo) <(coverage)
}

# steps_for reads the changed packages, and prints the steps to run.
steps_for() {
  printf '%s\n' "${always[@]}"
  covering | awk '!seen[$1]++ { print $1 }'
}

# base prints the commit since which a package counts as changed. It fails if there is none, as in a copy without git, or
# when GitHub names a commit from before a forced push.
base() {
  local fork
  if [ -n "${BASE:-}" ]; then
    git rev-parse --verify --quiet "$BASE^{commit}"
  elif fork=$(.ci/last-on-main) && [ "$fork" != "$(git rev-parse HEAD)" ]; then
    echo "$fork"
  else
    git rev-parse --verify --quiet HEAD^
  fi
} 2>/dev/null

# package_of prints the nearest package above a file, which thus includes its test data and its templates.
# For a file outside all packages, it prints that file.
package_of() {
  local dir=${1/\/testdata\/*//testdata}
  while [[ $dir == */* ]]; do
    dir=${dir%/*}
    if compgen -G "$dir/*.go" >/dev/null; then
      echo "$dir"
      return
    fi
  done
  echo "$1"
}

# changes_since prints the packages in which the working tree differs from a commit. Pages of text change no package.
changes_since() {
  local file
  {
    git diff -z --name-only --no-renames --relative "$1" -- . ':!*.md' &&
      git ls-files -z --others --exclude-standard -- . ':!*.md'
  } | while IFS= read -rd '' file; do
    package_of "$file"
  done | sort -u
}
