#!/usr/bin/env bash
# Runs a regression tier (--tier pr, nightly, weekly or soak); see README.md in this directory, or --help.
set -euo pipefail

cd "$(dirname "$0")/../.."
exec cargo xtask regress "$@"
