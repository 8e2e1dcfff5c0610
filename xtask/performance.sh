#!/bin/sh
# The performance verdict of `cargo xtask regress`: five runs of one workload against the stored baseline.
# Usage, in the root of the checkout: performance.sh BIN_DIR OUT_DIR SUITE WORKLOAD
set -eu

bench=$1/chronik-bench server=$1/chronik-server out=$2 suite=$3 workload=$4
baseline=.chronik/regress/baselines/$workload
inconclusive=4

measure() {
    # An interrupted attempt may have left results.
    rm -rf "${out:?}/$1"
    "$bench" suite "builtin:$suite" --only "$workload" --rounds 5 --server "$server" --out "$out/$1"
    mv "$out/$1"/*-"$suite" "$out/$1/results"
}

compare() {
    "$bench" compare "$baseline" "$out/first/results" --fail-on throughput=-10,p99=+20 "$@"
}

measure first
if [ ! -d "$baseline" ]; then
    # `baseline save` refuses runs that are unfit as a baseline; `compare` reads only result directories.
    "$bench" baseline save "$workload" "$out/first/results" --baselines "$out/first/check" || exit $inconclusive
    mkdir -p "$(dirname "$baseline")"
    rm -rf "$baseline.new"
    cp -R "$out/first/results" "$baseline.new"
    mv "$baseline.new" "$baseline"
    echo "there was no baseline to compare with; these runs are now $baseline"
    exit $inconclusive
fi

# A suspected regression is inconclusive until independent runs confirm it.
status=0
compare || status=$?
[ $status -eq $inconclusive ] || exit $status
measure rerun
compare --rerun "$out/rerun/results"
