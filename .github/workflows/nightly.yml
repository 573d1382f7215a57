name: Nightly

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}

env:
  # The oldest Go that Runnel supports, as in go.mod.
  GO_VERSION: "1.27"

jobs:
  all:
    runs-on: ubuntu-latest
    timeout-minutes: 360 # the most that GitHub allows
    # The same container as that of the gate. The step move needs more room than a runner's first disk promises.
    container: &container
      image: buildpack-deps:bookworm
      options: --privileged --init
      volumes:
        - /dev:/dev
        - /mnt/tmp:/tmp
    steps:
      - &open-tmp
        name: Let all users write to the temporary directory
        run: chmod 1777 /tmp
      - &checkout
        uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # some steps build earlier commits
          persist-credentials: false
      - &trust-checkout
        name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - &setup-go
        uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - &setup-java
        uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880 # v6.3.0
        with:
          distribution: temurin
          java-version: "25"
      - &setup-node
        uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: "26"
      - &install
        name: Install what the steps expect
        run: .ci/apt-install btrfs-progs e2fsprogs libatomic1 maven squashfs-tools strace xfsprogs
      - run: .ci/run -all

  # The script has the only list of the steps.
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: ${{ env.GO_VERSION }}
          cache: false
      - id: list
        shell: bash
        run: |
          steps=$(.ci/run -long -l | jq --raw-input . | jq --slurp --compact-output .)
          echo "steps=$steps" >>"$GITHUB_OUTPUT"

  long:
    needs: list
    strategy:
      fail-fast: false
      max-parallel: 10 # leaves runners for pull requests
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-latest
    timeout-minutes: 360
    container: *container
    env:
      FUZZTIME: 4m # for each target, so that all fit into one job
      STEP: ${{ matrix.step }}
    steps:
      - *open-tmp
      - *checkout
      - *trust-checkout
      - *setup-go
      - *setup-java
      - *setup-node
      - *install
      - run: .ci/run -long "$STEP"
