name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Each nightly suite gets its own runner, because all suites together exceed a runner's disk and time.
  plan:
    runs-on: ubuntu-24.04
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: |
          case $GITHUB_EVENT_NAME in
          push | pull_request) commands=.ci/run ;;
          *) commands=$(.ci/nightly --list | awk '{ print ".ci/nightly " $1 }') ;;
          esac
          echo "commands=$(jq -Rnc '[inputs]' <<<"$commands")" >>"$GITHUB_OUTPUT"

  test:
    needs: plan
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.plan.outputs.commands) }}
    # The scripts install Debian packages, and the tests create namespaces and mounts as root.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install the prerequisites
        run: |
          git config --system safe.directory '*'
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends bzip2 iproute2 nftables python3-pip python3-venv
      - name: Install the programs of the nightly suites
        if: matrix.command != '.ci/run'
        run: >
          apt-get install -y -qq --no-install-recommends
          busybox-static chromium debootstrap default-jre-headless docker.io libopenmpi-dev maven mmdebstrap
          munge podman qemu-system-x86 runc slurm-client slurmctld slurmd wine wine64
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python
        run: |
          micromamba create -y -q -p /opt/llmos-python -c conda-forge "python=$(cat .python-version)" pip
          echo /opt/llmos-python/bin >>"$GITHUB_PATH"
      - run: $COMMAND
        env:
          COMMAND: ${{ matrix.command }}
