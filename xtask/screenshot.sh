#!/bin/sh
# Regenerates the four pictures of the front page from the real programs. It takes four minutes on an idle machine.
# Usage, in the root of the checkout: sh xtask/screenshot.sh [BIN_DIR]
# It needs Debian's tmux, iproute2, python3-rich and python3-confluent-kafka.
# Check the pictures in a browser: rsvg-convert ignores the positions of single characters.
set -eu

# The script runs again in namespaces of its own, where port 9092 is free and no process can outlive it.
if [ $$ != 1 ]; then
    bin=$(realpath "${1:-target/release}")
    home=$(mktemp -d)
    trap 'rm -rf "$home"' EXIT
    trap 'exit 130' INT TERM
    unshare --map-root-user --net --pid --kill-child --mount-proc \
        env -i HOME="$home" PATH="$bin:/usr/bin:/usr/sbin" LANG=C.UTF-8 sh "$0"
    mv "$home"/*.svg docs/
    exit
fi
trap 'exit 130' INT TERM

root=$PWD
cd "$HOME"
python3 -c 'import confluent_kafka, rich'
ip link set lo up
cp "$root"/tests/regression/clients/python/orders*.py .

# start NAME COLUMNS ROWS COMMAND runs the command in a terminal that stays open afterwards.
start() {
    echo "$4"
    tmux new-session -d -s "$1" -x "$2" -y "$3" "$4; echo \$? >$1.status; tmux wait-for -S $1; cat"
}

# finish NAME CODES waits for the command, and fails unless its exit code matches the pattern.
finish() {
    tmux wait-for "$1"
    if ! grep -qx "$2" "$1.status"; then
        tmux capture-pane -p -t "$1"
        echo "error: the command exited with $(cat "$1.status"); no picture was replaced" >&2
        exit 1
    fi
}

# draw NAME COLUMNS writes the terminal's screen to NAME.svg, and cuts off longer lines.
draw() {
    tmux capture-pane -p -e -t "$1" | python3 "$root/xtask/terminal_svg.py" "$2" >"$1.svg"
}

# The pause lets the sample traffic create its topics.
start cluster 200 25 "chronikctl cluster up --demo && sleep 15 && echo && echo '\$ chronikctl status' && chronikctl status"
finish cluster 0
draw cluster 92

echo "watching the demo traffic for 75 seconds"
# A leader change shortly before the end shows in the map and the events.
(sleep 69 && chronikctl raft step-down shop.orders/2 --yes) &
chronikctl tui -c local --snapshot --svg --size 160x44 --for 75s >overview.svg
wait $!

start bench 100 27 "chronik-bench -c local --rate 1k --duration 30s --tui"
# The live view closes at the end of the run, so the picture is taken in its last seconds.
timeout 120 sh -c 'until tmux capture-pane -p -t bench | grep -q "3[2-5] of 35 s"; do sleep 0.5; done'
draw bench 100
# The picture shows no verdict. Print it, because 6 means that the machine was too busy for a valid measurement.
finish bench '[06]'
tmux capture-pane -p -J -t bench

# verdict APPLICATION CODE prints the command and its verdict. The plan and the progress go to standard error.
verdict() {
    command="chronik-chaos proxy -c local --scenario lost-acks --yes -- python3 $1"
    printf '\033[1;36m$ %s\033[0m\n..\n' "$command"
    code=0
    $command || code=$?
    echo
    [ "$code" = "$2" ]
}

verdict orders.py 5 >verdicts
verdict orders_fixed.py 0 >>verdicts
python3 "$root/xtask/terminal_svg.py" 84 <verdicts >proxy.svg
