#!/usr/bin/env bash
# Processes that share memory, on two nodes of one core each, placed by the balancer. Prints seconds natively on both
# cores, and the median and range of the ratios.
#
#   pools.sh [JOB]...    executor forest false_sharing handover
#
#   RUNS    turns, by default 3
#
# Needs gcc, Python with scikit-learn, and a release build.
set -euo pipefail
cd "$(dirname "$0")/.."
top=$PWD bin=$PWD/target/release work=$(mktemp -d) pinned=1 usual_ways= is_warm=1 RUNS=${RUNS:-3}
[ $# -gt 0 ] || set -- executor forest false_sharing handover
. bench/turns.sh
. bench/daemons.sh
start_nodes 2

natively() { taskset -c 0,1 "$@"; }
on_two_nodes() { (on_node 1 "$bin/mosexec" ${VERBOSE:+-v} -- "$@"); }
kept_together() { (on_node 1 "$bin/mosexec" --together -- "$@"); }

for job; do
    case $job in
    executor | forest) in_turns "$job" on_two_nodes /usr/bin/python3 bench/pools/"$job".py ;;
    false_sharing) in_turns "$job" 'on_two_nodes kept_together' /usr/bin/python3 bench/pools/"$job".py ;;
    handover)
        gcc -O1 -o "$work/handover" bench/pools/handover.c -pthread
        trip=$("$work/handover" tcp)
        echo "raw TCP round trip between the cores: $trip µs"
        (on_node 1 "$bin/mosexec" --lock -- "$work/handover" "$bin/migrate" "$trip")
        ;;
    *) echo "pools.sh: there is no job called $job, but executor, forest, false_sharing and handover" >&2; exit 2 ;;
    esac
done
