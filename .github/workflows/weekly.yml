# The weekly tier, split to stay within six hours a job.
name: weekly

on:
  schedule:
    - cron: "17 12 * * 3"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  regress:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        # `cargo xtask verify workflows` fails if a step of the tier is missing here.
        include:
          - { name: 4-shards, only: "test-4-shards,chaos-pr-4-shards" }
          - { name: varying-shards, only: "test-vary-shards,chaos-pr-vary-shards" }
          - { name: secure, only: "chaos-pr-secure,dist,verify-kubelet-secure" }
          - { name: one-node, only: "java-1,kafka-python-1,librdkafka-1" }
          - { name: object-stores, only: "backup-azurite,backup-seaweedfs" }
          - { name: install, only: cargo-install }
          - { name: coverage, only: coverage }
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        # The upgrade test builds the released server from the history.
        with: { persist-credentials: false, fetch-depth: 0 }
      - uses: ./.github/actions/setup
      - run: cargo xtask regress --tier weekly --only "$ONLY"
        env:
          ONLY: ${{ matrix.only }}
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        if: always()
        with:
          name: report-${{ matrix.name }}
          path: .chronik/regress
          include-hidden-files: true
