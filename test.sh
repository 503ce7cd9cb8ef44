#!/usr/bin/env bash
# The tests of the workspace. Checks for what they need first, installs what is missing where it may (Debian packages
# as root, cargo-nextest through cargo), and says so.
#
#   ./test.sh                              the gate: format, lints, and all tests that depend on neither chance nor load
#   ./test.sh FILTER...                    only the tests that cargo-nextest finds by these words or options
#   ./test.sh --long [MINUTES] [FILTER...] the soak: the tests of tests/soak.txt, or those of the filter, for 20 minutes
#   ./test.sh --long all [FILTER...]       each of those once; after an interruption, those that are left
#
# No test is retried. The last line says how many cannot run here, and why. With CI=true they fail, unless
# tests/optional.txt lists the reason.
set -euo pipefail
cd "$(dirname "$0")"

minutes=
if [ "${1:-}" = --long ]; then
    minutes=20
    shift
    if [[ ${1:-} =~ ^(all|[0-9]+([.][0-9]+)?)$ ]]; then
        minutes=$1
        shift
    fi
fi

clock() { printf '%3d:%02d' $(($1 / 60)) $(($1 % 60)); }
phases='' phase='' began=0
# Ends a phase, and begins the one with this name.
say() {
    [ -z "$phase" ] || phases+="$(clock $((SECONDS - began)))  $phase"$'\n'
    phase=$* began=$SECONDS
    printf '\n== %s\n' "$*"
}
fail() { printf 'test.sh: %s\n' "$*" >&2; exit 1; }

# The tests give this PATH to what they run (tests/src/lib.rs), so tools must be there.
tools_path=/usr/local/bin:/usr/bin:/bin:/usr/local/sbin:/usr/sbin:/sbin
has() { PATH=$tools_path command -v "$1" > /dev/null; }

# tool:package, of Debian 12.
needed='gcc:gcc nm:binutils gcc:libc6-dev git:git make:make python3:python3 perl:perl bash:bash dash:dash busybox:busybox-static
        awk:mawk sed:sed grep:grep find:findutils tar:tar gzip:gzip xz:xz-utils diff:diffutils setsid:util-linux
        chrt:util-linux unshare:util-linux nsenter:util-linux sha256sum:coreutils ip:iproute2 tc:iproute2 nft:nftables sysctl:procps mkfs.btrfs:btrfs-progs debugfs:e2fsprogs
        setpriv:util-linux strip:binutils apparmor_parser:apparmor
        sshd:openssh-server ssh:openssh-client sshfs:sshfs sqlite3:sqlite3 strace:strace systemd-analyze:systemd
        ninja:ninja-build node:nodejs python3:python3-psutil go:golang-go python3:python3-numpy python3:libopenblas0-pthread
        bash:bash-completion time:time setfacl:acl script:bsdutils shellcheck:shellcheck python3:python3-venv'
[ -z "$minutes" ] || needed="$needed qemu-system-x86_64:qemu-system-x86 cpio:cpio c++:g++
        musl-gcc:musl-tools ccache:ccache chromium:chromium"

is_missing() {
    case $2 in
    libc6-dev) ! [ -e /usr/include/stdio.h ] ;;
    bash-completion) ! [ -e /usr/share/bash-completion/bash_completion ] ;;
    python3-venv) ! /usr/bin/python3 -c 'import ensurepip' 2> /dev/null ;;
    python3-psutil) ! /usr/bin/python3 -c 'import psutil' 2> /dev/null ;;
    python3-numpy) ! /usr/bin/python3 -c 'import numpy.linalg' 2> /dev/null ;;
    libopenblas0-pthread) ! PATH=$tools_path ldconfig -p | grep libopenblas > /dev/null ;;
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
missing() {
    for pair in $needed; do
        if is_missing "${pair%%:*}" "${pair#*:}"; then echo "${pair#*:}"; fi
    done | sort -u | xargs
}
packages=$(missing)
if [ -n "$packages" ] && [ "$(id -u)" = 0 ] && command -v apt-get > /dev/null; then
    echo "installing the Debian packages: $packages"
    # shellcheck disable=SC2086
    { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $packages > /dev/null; } ||
        echo 'they cannot be installed'
    packages=$(missing)
fi
for tool in cc python3; do
    command -v $tool > /dev/null || fail "no test runs without $tool; as root: apt-get install $packages"
done
[ -z "$packages" ] || echo "some tests need more packages; as root: apt-get install $packages"
# The runners leave out the tests that tests/needs.txt lists for these words.
export HOMENODE_LACKS=$packages
if [ "$(id -u)" != 0 ]; then
    echo 'some tests need root'
    HOMENODE_LACKS="root $HOMENODE_LACKS"
fi
if ! said=$("$PWD/tests/runner/isolated" unshare --map-root-user --mount --pid --time --fork true 2>&1); then
    echo "most tests need namespaces, which cannot be made here (in Docker: --privileged): $said"
    HOMENODE_LACKS="namespaces $HOMENODE_LACKS"
fi
if ! [ -c /dev/fuse ] || ! (: < /dev/fuse) 2> /dev/null; then
    echo 'the tests of --whole need /dev/fuse (in Docker: --device /dev/fuse)'
    HOMENODE_LACKS="fuse $HOMENODE_LACKS"
fi
[ "${CI:-}" != true ] || [ -z "$HOMENODE_LACKS" ] || fail "with CI=true all tests have to run, but this machine lacks: $HOMENODE_LACKS"
if ! cargo nextest --version > /dev/null 2>&1; then
    echo 'installing cargo-nextest with cargo (some minutes)'
    cargo install --locked cargo-nextest
fi
if ! { cargo fmt --version && cargo clippy --version; } > /dev/null 2>&1; then
    command -v rustup > /dev/null || fail 'rustfmt or clippy is missing, and there is no rustup to add it'
    echo 'adding rustfmt and clippy with rustup'
    rustup component add rustfmt clippy
fi
[ -n "$HOMENODE_LACKS" ] || echo 'everything is installed'

# Nothing is built twice in a fresh clone, so incremental compilation would only cost time.
[ "${CI:-}" != true ] || export CARGO_INCREMENTAL=0

target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
export HOMENODE_BIN_DIR="$target/debug"
# Many tests mostly wait.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((($(nproc) * 3 + 1) / 2))}

if [ -z "$minutes" ] && [ $# = 0 ]; then
    say 'cargo fmt --check'
    cargo fmt --all --check
    say 'shellcheck, ruff and mypy'
    python3 tests/runner/lint_scripts.py "$target"
fi
say 'cargo build'
cargo build --workspace --all-targets

if [ -n "$minutes" ]; then
    # Tests have no network, so all that the campaigns download is built here.
    say 'cargo build --release'
    cargo build --release --workspace
    if [ $# = 0 ]; then
        say 'the last release'
        tests/last-release "$target"
        say 'the fuzzer of the decoders'
        tests/decoders/run --build
        say "Debian's source packages"
        "$target/release/homenode-bench-real" --prepare debian || echo 'their builds cannot be tested'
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
    say 'the soak'
    exec python3 tests/runner/soak.py "$target" "$minutes" "$@"
fi

# Property tests try the same cases in each run, unless SEED chooses others.
export PROPTEST_RNG_SEED=${SEED:-1}
rm -f target/nextest/not-run.txt
conclude() { # STATUS, WHAT
    say 'the time of each phase'
    echo "$phases$(clock $SECONDS)  in all"
    say "$2 $([ "$1" = 0 ] && echo passed || echo failed); $(cat target/nextest/not-run.txt 2> /dev/null || echo 'the run was cut short')"
    exit "$1"
}

if [ $# != 0 ]; then
    python3 tests/runner/gate.py "$@" || conclude $? 'the selection has'
    conclude 0 'the selection has'
fi

say 'the suites and their runners'
python3 tests/runner/checks.py

# The lints take the time of the cores that the tests leave idle, and hold no lock that a test needs.
timed() {
    local TIMEFORMAT="%0lU and %0lS of CPU time, beside the tests: ${*:1:2}"
    time chrt --idle 0 "$@"
}
lint() {
    export CARGO_TARGET_DIR=$target/lints
    timed cargo clippy --workspace --all-targets -- -D warnings &&
        RUSTDOCFLAGS='-D warnings' timed cargo doc --workspace --no-deps &&
        timed packaging/homenode/check
}

say 'the tests, beside cargo clippy, cargo doc and the check of the package'
status=(0 0)
# As a pipeline, so that Ctrl-C ends both.
lint > "$target/lints.log" 2>&1 | python3 tests/runner/gate.py || status=("${PIPESTATUS[@]}")
if [ "${status[0]}" != 0 ]; then
    grep -v '^ *\(Compiling\|Checking\|Documenting\) ' "$target/lints.log" >&2 || true
    fail 'cargo clippy, cargo doc or packaging/homenode/check has failed'
fi
grep 'of CPU time, beside' "$target/lints.log"
conclude "${status[1]}" 'the gate has'
