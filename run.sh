#!/usr/bin/env bash
# Builds Homenode, runs a build on a second node of this machine in both ways, and moves a running program.
# Needs Rust 1.95, gcc, the C library's headers and make. Installs the last three as root on Debian, and names what is
# missing otherwise.
set -eu
cd "$(dirname "$0")"
fail() { printf 'run.sh: %s\n' "$*" >&2; exit 1; }
[ "$(uname -sm)" = 'Linux x86_64' ] || fail "Homenode runs on x86-64 Linux, not on $(uname -sm)"
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
command -v cargo > /dev/null || fail 'cargo is missing: install Rust from https://rustup.rs'
version=$(cargo --version | cut -d ' ' -f 2)
[ "$(printf '%s\n' 1.95 "$version" | sort -V | head -n 1)" = 1.95 ] ||
    fail "cargo $version is too old, 1.95 is needed: rustup update, or install Rust from https://rustup.rs"
packages=
command -v gcc > /dev/null || packages="$packages gcc"
[ -e /usr/include/stdio.h ] || packages="$packages libc6-dev"
command -v make > /dev/null || packages="$packages make"
if [ -n "$packages" ]; then
    [ "$(id -u)" = 0 ] && command -v apt-get > /dev/null || fail "missing packages; as root: apt-get install$packages"
    echo "== installing the Debian packages:$packages"
    apt-get update -qq
    # shellcheck disable=SC2086
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages > /dev/null
fi
echo '== Building Homenode into target/release. The first time, this takes some minutes.'
cargo build --release
PATH=$PWD/target/release:$PATH
work=$(mktemp -d)
trap 'touch "$work/over"; wait; rm -rf "$work"' EXIT
cp tests/guests/{*.h,files_*.c,threads_*.c,moving_target.c} "$work"
cd "$work"
cat > Makefile <<'END'
CFLAGS = -O2 -w -pthread
all: $(basename $(wildcard *.c))
END
show() {
    echo "\$ $*"
    "$@"
}

echo "
== Building $(ls ./*.c | wc -l) C programs in parallel. Node 1 is home. Node 2 is made for this command, and stands for your server.
== It has the same cores, so it saves no time here; --spare-home sends the compilers there all the same."
show mosexec --embedded 2 --spare-home --tasks --linger 0 -v --report make -s

echo '
== The same build as a whole job: all of it runs on node 2, in a container that has the files of node 1.'
if mosexec --embedded 2 --whole --linger 1 true; then
    show mosexec --embedded 2 --whole --linger 0 -j --report make -s -B
fi

echo '
== Moving one of these programs while its four threads compute. It checks its memory, its locks and its pid.'
echo '$ mosexec --embedded 2 ./moving_target &'
WAITS=1 mosexec --embedded 2 ./moving_target > said &
pid=$!
until [ -s said ]; do
    kill -0 $pid
    sleep 0.1
done
show mosps -o pid,host,nmigs,command
show migrate $pid 2
show mosps -o pid,host,nmigs,command
touch over
wait $pid
tail -n 1 said
echo '
== Next, use a real second machine: docs/tutorial.md'
