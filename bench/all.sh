#!/usr/bin/env bash
# Measures the figures of docs/reference/performance.md, and further builds against home alone.
# Needs root, two cores, an idle machine and about six hours.
#
#   all.sh [SECTION]...    whole census width server processors real alone two home guest calls options moves
set -euo pipefail
cd "$(dirname "$0")/.."
fail() { printf 'all.sh: %s\n' "$*" >&2; exit 2; }
sections=(whole census width server processors real alone two home guest calls options moves)
[ $# -gt 0 ] || set -- "${sections[@]}"
for section; do
    [[ " ${sections[*]} " = *" $section "* ]] || fail "there is no section $section; sections: ${sections[*]}"
done
[ "$(id -u)" = 0 ] || fail 'the emulated nodes need network namespaces and cgroups: run this as root'
missing=
for package in distcc distcc-pump gcc iproute2 make nftables openssh-server python3-pandas python3-sklearn sshfs xz-utils; do
    [[ $(dpkg-query -Wf '${db:Status-Status}' "$package" 2> /dev/null) = installed* ]] || missing+=" $package"
done
[ -z "$missing" ] || fail "missing packages: apt-get install$missing"

cargo build --quiet --release --workspace
PATH=$PWD/target/release:$PATH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# A bench that fails does not cost the figures of the others.
status=0
clock() { printf '\n[%d:%02d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*"; }
run() {
    clock "$@"
    "$@" || status=1
}
over() { run homenode-bench-cable "$@"; }
lan=--cable=2,1000 wan=--cable=20,100

section_real() { run homenode-bench-real linux --nodes 8 --ways ideal,first,again; }
section_alone() {
    run homenode-bench-real debian --nodes 2 --ways alone,first
    run homenode-bench-real linux leveldb --nodes 2 --ways alone,first,again,distcc,pump
}
section_server() { run homenode-bench-real --server ripgrep --ways ideal,first,again; }
section_processors() { run bench/processors.py target/release/mosexec; }
section_whole() {
    run homenode-bench-real --whole
    run homenode-bench-real --loop
    run homenode-bench-real --loop --cable 30,20,100
}
section_width() { run homenode-bench-real --width --turns 3; }
section_census() { run homenode-bench-real --census --turns 3; }
section_two() { over make --unprivileged $lan $wan; }
section_home() { over tiny configure --ways first $lan; }
section_guest() {
    over imports --unprivileged --ways far,far-again --hide /usr/lib/python3/dist-packages $lan
    over compiles tree small-writes --unprivileged --ways far,far-again,sshfs $lan
    (cd "$work" && corpus --scripts && find corpus-jobs -maxdepth 1 -name '*.sh' ! -name scipy.sh -delete)
    over --scripts "$work/corpus-jobs" --ways far $lan
}
section_options() {
    over make ssh power-cut --ways first,confined,ssh,again,survive $lan
}
section_moves() {
    run homenode-bench-moves --runs 3 --mib 16 --mib 1024
    over move $lan
}
section_calls() { run homenode-bench --quick; }

echo "$(sed -n '/^model name/{s/.*: //p;q}' /proc/cpuinfo), $(nproc) cores, $(uname -sr)"
for section; do "section_$section"; done
clock done
exit $status
