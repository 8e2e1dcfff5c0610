name: setup
description: Prepares a `rust` container for `cargo xtask`, which installs the rest itself.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        # The checkout belongs to the runner's user, and builds ask git for the commit.
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        echo CARGO_INCREMENTAL=0 >> "$GITHUB_ENV"
        rustup toolchain install
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with: { init-shell: none, generate-run-shell: false, post-cleanup: none }
