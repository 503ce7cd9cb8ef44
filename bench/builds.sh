#!/usr/bin/env bash
# Builds natively and as guests on node 2 of this machine, in turns; C also with distcc and its daemon on
# loopback, if that is installed. Prints seconds natively, and the median and range of the ratios.
#
#   builds.sh [BUILD]...    lua small cpp rust
#
#   RUNS    turns, by default 5
#   OTHER   directory with another build of Homenode, which takes turns, too
#
# Needs gcc, g++, make, cargo and a release build.
set -euo pipefail
cd "$(dirname "$0")/.."
top=$PWD
[ $# -gt 0 ] || set -- lua small cpp rust
work=$(mktemp -d)
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -rf "$work"' EXIT
. bench/turns.sh

# Each prepares the current directory, and sets `command`.
lua() {
    local crate
    crate=$(cd "$top" && cargo metadata --format-version 1 | grep -o '"[^"]*/lua-src-[^/"]*/Cargo.toml' | tr -d '"')
    cp "${crate%/*}"/lua-5.4*/* .
    cp "$top/tests/programs/lua_main.c" main.c
    cp "$top/tests/programs/lua.mk" Makefile
    command=(make -sBj4)
}
small() {
    for n in $(seq 40); do printf '#include <stdio.h>\nint f(void) { return puts("%d"); }\n' "$n" > "$n.c"; done
    command=(make -sBj4 {1..40}.o)
}
cpp() {
    for n in 1 2 3 4; do printf '#include <bits/stdc++.h>\nstd::map<int, std::string> m{{%d, ""}};\n' "$n" > "$n.cc"; done
    command=(make -sBj4 {1..4}.o)
}
rust() {
    command=(sh -c 'rm -rf target; cargo build -q --offline --manifest-path "$0" -p homenode-sys --target-dir target' "$top/Cargo.toml")
}

if command -v distccd > /dev/null; then
    port=$((20000 + RANDOM % 10000))
    distccd --daemon --no-detach --listen 127.0.0.1 --allow 127.0.0.1 --port $port --jobs 4 --log-file /dev/null &
    export DISTCC_HOSTS=127.0.0.1:$port/4 DISTCC_DIR=$work DISTCC_FALLBACK=0
fi
by_distcc() { "$@" CC='distcc gcc'; }

for build; do
    case $build in
    lua | small) peer=${DISTCC_HOSTS:+by_distcc} ;;
    cpp | rust) peer= ;;
    *) echo "builds.sh: there is no build called $build, but lua, small, cpp and rust" >&2; exit 2 ;;
    esac
    mkdir -p "$work/$build"
    cd "$work/$build"
    "$build"
    in_turns "$build" "$peer" "${command[@]}"
done
