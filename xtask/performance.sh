#!/bin/sh
# The performance verdict of `cargo xtask regress`: five runs of one workload against the stored baseline.
# Usage, in the root of the checkout: performance.sh BIN_DIR SERVER OUT_DIR SUITE WORKLOAD
set -eu

bench=$1/chronik-bench server=$2 out=$3 suite=$4 workload=$5
baseline=.chronik/regress/baselines/$workload
usage=2 inconclusive=4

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
cp "$out/first/results/figures.json" "$out"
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
[ $status -ne $usage ] || echo "if the workload or the machine has changed on purpose, delete $baseline; the next run replaces it"
[ $status -eq $inconclusive ] || exit $status
measure rerun
compare --rerun "$out/rerun/results"
