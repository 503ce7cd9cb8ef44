#!/usr/bin/env bash
# All tests of the workspace, with one command. Checks for what it needs first, installs what is
# missing where it may (Debian packages as root, cargo-nextest through cargo), and says so.
#
#   ./test.sh                      everything but the campaigns, with the programs of a debug build
#   ./test.sh --long               the campaigns, too, with those of a release build
#   ./test.sh [--long] FILTER...   only the tests that cargo-nextest finds by these words or options
#
# Tests that cannot run here are named at the end. With CI=true they fail, unless tests/optional.txt lists the reason.
set -euo pipefail
cd "$(dirname "$0")"

long=
if [ "${1:-}" = --long ]; then
    long=yes
    shift
fi

say() { printf '\n== %s (at %d:%02d)\n' "$*" $((SECONDS / 60)) $((SECONDS % 60)); }
fail() { printf 'test.sh: %s\n' "$*" >&2; exit 1; }

# The tests give this PATH to what they run (tests/src/lib.rs), so tools must be there.
tools_path=/usr/local/bin:/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin
has() { PATH=$tools_path command -v "$1" > /dev/null; }

# tool:package, of Debian 12.
needed='gcc:gcc c++:g++ nm:binutils gcc:libc6-dev git:git make:make python3:python3 perl:perl bash:bash dash:dash busybox:busybox-static
        awk:mawk sed:sed grep:grep find:findutils tar:tar gzip:gzip xz:xz-utils diff:diffutils setsid:util-linux
        chrt:util-linux unshare:util-linux nsenter:util-linux sha256sum:coreutils ip:iproute2 tc:iproute2 nft:nftables sysctl:procps mkfs.btrfs:btrfs-progs
        qemu-system-x86_64:qemu-system-x86 cpio:cpio setpriv:util-linux strip:binutils apparmor_parser:apparmor
        sshd:openssh-server ssh:openssh-client musl-gcc:musl-tools sqlite3:sqlite3 strace:strace systemd-analyze:systemd'

is_missing() {
    case $2 in
    libc6-dev) ! [ -e /usr/include/stdio.h ] ;;
    # It must be a static one: it is the guest without a loader.
    busybox-static) ! has busybox || readelf -lW "$(PATH=$tools_path command -v busybox)" | grep -q INTERP ;;
    *) ! has "$1" ;;
    esac
}

say 'what is needed'
[ "$(uname -sm)" = 'Linux x86_64' ] || fail "Homenode runs on x86-64 Linux, not on $(uname -sm)"
PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
command -v cargo > /dev/null || fail 'cargo is missing: install Rust from https://rustup.rs'
version=$(cargo --version | cut -d ' ' -f 2)
[ "$(printf '%s\n' 1.95 "$version" | sort -V | head -n 1)" = 1.95 ] ||
    fail "cargo $version is too old, 1.95 is needed: rustup update, or install Rust from https://rustup.rs"
packages=
for pair in $needed; do
    if is_missing "${pair%%:*}" "${pair#*:}"; then packages="$packages ${pair#*:}"; fi
done
if [ -n "$packages" ]; then
    [ "$(id -u)" = 0 ] || fail "missing packages; as root: apt-get install$packages"
    command -v apt-get > /dev/null || fail "missing, and there is no apt-get:$packages"
    echo "installing the Debian packages:$packages"
    apt-get update -qq
    # shellcheck disable=SC2086
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages > /dev/null
fi
for pair in $needed; do
    if is_missing "${pair%%:*}" "${pair#*:}"; then fail "${pair%%:*} (package ${pair#*:}) is not in $tools_path"; fi
done
if ! cargo nextest --version > /dev/null 2>&1; then
    echo 'installing cargo-nextest with cargo (some minutes)'
    cargo install --locked cargo-nextest
fi
if ! { cargo fmt --version && cargo clippy --version; } > /dev/null 2>&1; then
    command -v rustup > /dev/null || fail 'rustfmt or clippy is missing, and there is no rustup to add it'
    echo 'adding rustfmt and clippy with rustup'
    rustup component add rustfmt clippy
fi
echo 'everything is here'

# Nothing is built twice in a fresh clone, so incremental compilation would only cost time.
[ "${CI:-}" != true ] || export CARGO_INCREMENTAL=0

say 'cargo fmt --check'
cargo fmt --all --check
say 'cargo build'
cargo build --workspace --all-targets
target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
export HOMENODE_BIN_DIR="$target/debug"
if [ -n "$long" ]; then
    say 'cargo build --release'
    cargo build --release --workspace
    HOMENODE_BIN_DIR="$target/release"
fi
if [ -n "$long" ] && [ $# = 0 ]; then
    say 'tests/decoders/run'
    tests/decoders/run
    say 'packaging/tarball'
    # tests/tests/archive.rs uses it. Rust's libraries for static programs come from its own server only.
    rm -f "$target"/homenode-*.tar.gz
    static=x86_64-unknown-linux-musl
    if [ -e "$(rustc --print target-libdir --target $static)" ] || rustup target add $static; then
        HOMENODE_BIN_DIR='' packaging/tarball "$target"
    else
        echo "no archive: Rust's libraries for $static are missing, and rustup cannot add them"
    fi
fi

# The lints take the time of the cores that the tests leave idle, and hold no lock that a test needs.
lint() {
    export CARGO_TARGET_DIR=$target/lints
    chrt --idle 0 cargo clippy --workspace --all-targets -- -D warnings &&
        RUSTDOCFLAGS='-D warnings' chrt --idle 0 cargo doc --workspace --no-deps
}

say 'cargo nextest run, beside cargo clippy and cargo doc'
# Many tests mostly wait.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) * 2))}
profile=default
[ "${CI:-}" != true ] || profile=ci
campaigns='test(/(^|::)campaign_/)'
# Each other way of running a program begins with the same native run.
native='(package(homenode-tests) and test(/^native::/))'
selection=(-E "not $campaigns")
[ $# != 0 ] || selection=(-E "not $campaigns and not $native")
# nextest runs the union of several filtersets.
for word in "$@"; do
    case $word in -E* | --filterset* | --filter-expr*) selection=() ;; esac
done
[ -z "$long" ] || selection=()
# One failure must not cost the results of an hour.
[ -z "$long" ] || [ $# != 0 ] || selection=(--no-fail-fast)
# nextest keeps it below the workspace, wherever the target directory is.
results=target/nextest/$profile/junit.xml
rm -f "$results"
status=(0 0)
# As a pipeline, so that Ctrl-C ends both.
lint > "$target/lints.log" 2>&1 |
    cargo nextest run --workspace --profile "$profile" "${selection[@]}" "$@" || status=("${PIPESTATUS[@]}")

if [ -e "$results" ]; then
    say 'the longest tests, and those that were skipped'
    tests/summary "$results"
fi
if [ "${status[0]}" != 0 ]; then
    grep -v '^ *\(Compiling\|Checking\|Documenting\) ' "$target/lints.log" >&2 || true
    fail 'cargo clippy or cargo doc has failed'
fi
[ "${status[1]}" = 0 ] || exit "${status[1]}"
say 'the lints and all tests that ran have passed'
