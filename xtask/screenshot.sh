#!/bin/sh
# Regenerates the picture of the dashboard on the front page, from a demo cluster of its own.
# Usage, in the root of the checkout, with no local cluster running: sh xtask/screenshot.sh [BIN_DIR]
set -eu

bin=$(realpath "${1:-target/release}")
home=$(mktemp -d)
ctl() { env -i HOME="$home" PATH="$bin" chronikctl "$@"; }
trap 'ctl cluster down; rm -rf "$home"' EXIT
trap 'exit 130' INT TERM

ctl cluster up --demo
echo "watching the demo traffic for 75 seconds"
# A leader change shortly before the end shows in the map and the events.
(sleep 69 && ctl raft step-down --group shop.orders/2 --yes) &
ctl tui --snapshot --svg --size 160x44 --for 75s > "$home/overview.svg"
wait
mv "$home/overview.svg" docs/overview.svg
