# The steps with outside systems. Each installs its system, and its tests start that on loopback and stop it.
# shellcheck shell=bash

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

# The page of stream/web behind nginx.
step_nginx() {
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
step_postgres() { test_outbox; }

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

# The remote copy in MinIO.
step_minio() {
  install_minio
  case $1 in
    ./cmd/runnel) test_only -count=1 "$1" -run '^TestMinIO' -minio ;;
    *) test_only -count=1 "$1" -minio ;;
  esac
}

# The manual's alert rules.
step_promtool() {
  unpack prometheus /usr/bin/promtool
  promtool check rules docs/operating/alerts.yml
  promtool test rules stream/prom/testdata/alerts_*test.yml
}

# Headless Chromium drives the page of stream/web.
step_chromium() {
  command -v chromedriver >/dev/null || .ci/apt-install chromium chromium-driver
  test_only -count=1 -failfast -timeout 20m ./stream/web -run '^TestBrowser$' -browser
}

# The tests of stream/cluster behind simulated links. The step links of -long has all their rounds.
link_tests='^Test(Far.*|Forward.*|.*SlowLink|.*BehindALink.*|.*ShrinkAndGrow)$'

# The scenarios of stream/cluster run with one real broker, and the command long has their other backends. A suite in tests runs as
# the trial of its step of -long.
step_kafka() {
  hash java mvn # without them, the tests would be skipped
  case $1 in
    ./stream/cluster) test_only -count=1 "$1" -long -kafka 1 -skip "$link_tests|/^(memory|disk|wire|kfake)$" ;;
    *) trial "${1##*/}" ;;
  esac
}
