# Turns a tag vVERSION into a draft release. See docs/releasing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
      actions: read
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: { persist-credentials: false }
      - name: The tag names the version
        run: |
          grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "::error::$GITHUB_REF_NAME is not the version in Cargo.toml; delete the tag"; exit 1; }
      - name: The newest nightly run of this commit has passed
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          conclusion=$(gh run list --workflow nightly.yml --commit "$GITHUB_SHA" --limit 1 --json conclusion --jq '.[].conclusion')
          [ "$conclusion" = success ] ||
            { echo "::error::run 'gh workflow run nightly.yml --ref $GITHUB_REF_NAME', and repeat this job once it has passed"; exit 1; }

  audit:
    uses: ./.github/workflows/audit.yml

  linux:
    needs: gate
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # Debian 12: a newer system would raise the glibc version that the programs need.
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - run: cargo xtask dist
      - run: cargo xtask verify image package systemd --dist target/packages
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dist-${{ matrix.runner }}
          path: target/packages
          if-no-files-found: error

  macos:
    needs: gate
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: { persist-credentials: false }
      - run: rustup toolchain install
      - run: cargo xtask dist
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dist-macos
          path: target/packages
          if-no-files-found: error

  # The only job that may write; it runs no code of the repository or its dependencies.
  draft:
    needs: [audit, linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      actions: read
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - run: |
          gh run download "$GITHUB_RUN_ID" --pattern 'dist-*'
          mkdir release
          mv dist-*/chronik* release
          cat dist-*/SHA256SUMS > release/SHA256SUMS
          cd release
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
