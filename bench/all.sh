#!/usr/bin/env bash
# Measures all figures of docs/performance.md. Needs root, two cores and an idle machine.
#
#   all.sh [SECTION]...    cable files corpus surviving ssh calls builds pools moves balancing
#
#   EVERY   times every Nth job of the corpus, from the first on; by default 10
set -euo pipefail
cd "$(dirname "$0")/.."
fail() { printf 'all.sh: %s\n' "$*" >&2; exit 2; }
sections=(cable files corpus surviving ssh calls builds pools moves balancing)
[ $# -gt 0 ] || set -- "${sections[@]}"
for section; do
    [[ " ${sections[*]} " = *" $section "* ]] || fail "there is no section $section; sections: ${sections[*]}"
done
[ "$(id -u)" = 0 ] || fail 'the emulated link needs network namespaces: run this as root'

cargo build --quiet --release --workspace
PATH=$PWD/target/release:$PWD/bench:$PATH
missing=
for package in $(corpus --packages) distcc iproute2 openssh-server redis-tools; do
    [[ $(dpkg-query -Wf '${db:Status-Status}' "$package" 2> /dev/null) = installed* ]] || missing+=" $package"
done
[ -z "$missing" ] || fail "missing packages: apt-get install$missing"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# A bench that fails does not cost the figures of the others.
status=0
run() {
    printf '\n[%d:%02d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*"
    "$@" || status=1
}
over() { run homenode-bench-cable "$@"; }
rack=--cable=0.3,1000 lan=--cable=2,1000 wan=--cable=20,100

section_cable() {
    over make --unprivileged $rack $lan
    over make --unprivileged $wan --ways first,again,again,distcc
    over pool xz move costs --ways first --against-cpu-time --runs 1
    over make --ways first,again --against-cpu-time --runs 1 $lan,1000,1 $lan,100
    over make --ways first,again --against-cpu-time --runs 1 $rack --becomes 30,10
    over make --ways first,again --against-cpu-time --runs 1 $lan --report
}
section_files() {
    local far=(--ways far,far-again --unprivileged --hide /usr/lib/python3/dist-packages)
    over imports compiles tree small-writes "${far[@]}" $rack $lan
    over imports tree small-writes "${far[@]}" $wan --runs 1
    over imports compiles "${far[@]}" $lan --runs 1 --report
    over read write --ways far --unprivileged --runs 1 $lan
}
section_corpus() {
    local jobs=(--scripts "$work/corpus-jobs" --runs 1)
    (cd "$work" && corpus --scripts)
    LC_ALL=C ls "$work"/corpus-jobs/*.sh | awk -v every="${EVERY:-10}" '(NR - 1) % every' | xargs -rd '\n' rm
    # Its two ranks poll for each other at every step, which needs a core for each.
    rm -f "$work"/corpus-jobs/lammps*
    over "${jobs[@]}" $rack --ways far,far-again,far-survive
    over "${jobs[@]}" $lan --ways far,far-again
    over "${jobs[@]}" $wan --ways first --against-cpu-time
}
section_surviving() {
    over power-cut $rack --runs 1
    over make $rack --ways first,again,survive --against-cpu-time --runs 1
}
section_ssh() {
    over ssh $lan
    over make $lan --ways first,again,ssh,confined,confined --against-cpu-time --runs 1
    run homenode-bench-records
}
section_calls() {
    run homenode-bench --quick --json "$work/calls.json"
    RUNS=1 run streams.sh
}
section_builds() { RUNS=1 run builds.sh; }
section_pools() { RUNS=1 run pools.sh; }
section_moves() {
    run homenode-bench-moves --runs 3
    run homenode-bench-moves --runs 3 --mib 256 --option=--pre-copy
    run redis.sh
}
section_balancing() {
    run homenode-bench-makespan --runs 1 --seconds 4
    run hogs.sh 1
    run idle.sh 10 20
}

echo "$(sed -n '/^model name/{s/.*: //p;q}' /proc/cpuinfo), $(nproc) cores, $(uname -sr)"
for section; do "section_$section"; done
exit $status
