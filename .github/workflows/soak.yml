# What hosted runners cannot do: they end a job after six hours, and keep no performance baseline.
name: soak

on:
  schedule:
    - cron: "23 3 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency: soak

jobs:
  soak:
    runs-on: [self-hosted, linux]
    timeout-minutes: 1800
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        # Reports, trends and baselines stay in .chronik/regress on the runner.
        with: { persist-credentials: false, clean: false }
      - run: rustup toolchain install
      - run: cargo xtask regress --tier nightly --only performance-produce,performance-topics
      - run: cargo xtask regress --tier soak
        if: ${{ !cancelled() }}
