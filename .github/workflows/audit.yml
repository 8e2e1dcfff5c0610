# Licences and security advisories of the dependencies. Daily, because advisories appear without a commit.
name: audit

on:
  schedule:
    - cron: "43 5 * * *"
  pull_request:
    paths: ["**/Cargo.toml", Cargo.lock, deny.toml]
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: { persist-credentials: false }
      - run: rustup toolchain install
      - run: cargo xtask audit
