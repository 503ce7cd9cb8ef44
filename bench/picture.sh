#!/usr/bin/env bash
# Draws docs/build.svg, the picture in the README: the timeline of a build of Lua on two nodes of one core each.
#
#   HOMENODE_BIN_DIR    the programs, by default those of a release build
#
# Needs gcc, make, cargo and Python.
set -euo pipefail
cd "$(dirname "$0")/.."
top=$PWD bin=${HOMENODE_BIN_DIR:-$PWD/target/release} work=$(mktemp -d) pinned=1
. bench/daemons.sh
start_nodes 2

crate=$(cargo metadata --format-version 1 | grep -o '"[^"]*/lua-src-[^/"]*/Cargo.toml' | tr -d '"')
mkdir "$work/lua"
cd "$work/lua"
cp "${crate%/*}"/lua-5.4*/* .
cp "$top/tests/programs/lua_main.c" main.c
cp "$top/tests/programs/lua.mk" Makefile
# The second build is drawn: its programs are known, and their files cached.
for _ in first second; do
    (on_node 1 "$bin/mosexec" --best --timeline "$work/trace.json" -- make -sBj8 CFLAGS='-O2 -DLUA_USE_LINUX')
done
/usr/bin/python3 "$top/bench/picture.py" 'mosexec --best make -j8' < "$work/trace.json" > "$work/picture"
cp "$work/picture" "$top/docs/build.svg"
