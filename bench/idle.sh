#!/usr/bin/env bash
# CPU that the daemons of a cluster need while nothing is to be done: N nodes (10) on this machine, each with an
# address of its own, for S seconds (60). Prints the least, the mean and the most, in per cent of a core.
# Needs a release build.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$PWD/target/release
nodes=${1:-10}
seconds=${2:-60}
work=$(mktemp -d)
. bench/daemons.sh

start_nodes "$nodes"
sleep 5
# utime and stime of proc_pid_stat(5), in ticks.
ticks() { awk '{ sub(/.*\) /, ""); print $12 + $13 }' "/proc/$1/stat"; }
before=()
for pid in "${pids[@]}"; do before+=("$(ticks "$pid")"); done
sleep "$seconds"
for i in "${!pids[@]}"; do
    echo $(($(ticks "${pids[$i]}") - before[i]))
done | sort -n | awk -v seconds="$seconds" -v hz="$(getconf CLK_TCK)" '
    { of[NR] = $1; sum += $1 }
    END {
        scale = 100 / hz / seconds
        printf "%d daemons, idle for %d s: %.2f %% of a core each (%.2f to %.2f)\n", NR, seconds,
            sum / NR * scale, of[1] * scale, of[NR] * scale
    }'
