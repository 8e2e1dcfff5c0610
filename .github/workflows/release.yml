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
      - name: The chart and the Compose files name the version
        run: |
          version=${GITHUB_REF_NAME#v}
          require() {
            grep --fixed-strings "$@" || { echo "::error::$2 lacks '$1'; correct it, and tag again"; exit 1; }
          }
          require "version: $version" deploy/helm/chronik/Chart.yaml --line-regexp
          require "appVersion: \"$version\"" deploy/helm/chronik/Chart.yaml
          require "chronik:$version}" deploy/compose/common.yaml
      - name: The changelog has the release notes
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { wanted = ($2 == version); next } wanted' CHANGELOG.md > notes.md
          grep --quiet . notes.md ||
            { echo "::error::CHANGELOG.md has no section '## ${GITHUB_REF_NAME#v}'; add it, and tag again"; exit 1; }
          printf '\nRead the [known limits](%s) first.\n' \
            "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/known-limits.md" >> notes.md
      - name: The newest nightly and weekly runs of this commit have passed
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          for workflow in nightly.yml weekly.yml; do
            conclusion=$(gh run list --workflow "$workflow" --commit "$GITHUB_SHA" --limit 1 --json conclusion --jq '.[].conclusion')
            [ "$conclusion" = success ] ||
              { echo "::error::run 'gh workflow run $workflow --ref $GITHUB_REF_NAME', and repeat this job once it has passed"; exit 1; }
          done
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: notes
          path: notes.md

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

  chart-and-site:
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with: { persist-credentials: false }
      - uses: ./.github/actions/setup
      - run: cargo xtask docs --site
      - name: Package the site, and the chart with the image that publish.yml will push
        run: |
          sed --in-place "s|^  repository: chronik .*|  repository: ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/chronik|" deploy/helm/chronik/values.yaml
          grep 'repository: ghcr.io/' deploy/helm/chronik/values.yaml
          helm package deploy/helm/chronik --destination target/packages
          cd target/packages
          tar --create --gzip --file "chronik-${GITHUB_REF_NAME#v}-site.tar.gz" --directory .. site
          sha256sum chronik* > SHA256SUMS
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dist-chart-and-site
          path: target/packages
          if-no-files-found: error

  # The only job that may write; it runs no code of the repository or its dependencies.
  draft:
    needs: [audit, linux, macos, chart-and-site]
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
          gh run download "$GITHUB_RUN_ID" --name notes
          mkdir release
          mv dist-*/chronik* release
          cat dist-*/SHA256SUMS > release/SHA256SUMS
          cd release
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Chronik ${GITHUB_REF_NAME#v}" --notes-file ../notes.md ./*
