# What the jobs of homenode-bench-real share. A job is a script that defines these functions, which run in its directory:
#
#   prepare                downloads and configures; it runs again only when its text has changed
#   toolchain              prints further directories that the hosts must lack
#   clean                  removes what a run has made
#   run [PREFIX...]        does the work as a user would type it, behind that prefix
#   ideal                  does it with $NODES compilers or workers, each started by the program $PLACE; --server does not need it
#   workers                prints the size of a pool that does not follow the number of cores; optional
#   has_threads            says that it is one process, which the census starts on the server; optional
#   is_long                says that it takes minutes, so that the census leaves the small laptop out; optional
#   with_distcc [PREFIX]   does it with distcc; optional
#   result                 prints what must be the same after each run
#   variants               prints a line for each job that the script is, beginning with its $VARIANT; optional
#
# A job that sets ordinary_user to a uid gets its files as that user, and starts its command by as_ordinary_user.
set -o pipefail
work=$STORE/work
mkdir -p "$work"
cd "$work"

prepare_once() {
    [ "$(declare -f prepare)" != "$(cat ../prepared 2> /dev/null)" ] || return 0
    rm -f ../prepared ../runs/*
    find "$work" -mindepth 1 -delete
    (prepare)
    declare -f prepare > ../prepared
}

# give_to ID: changes only the files of other owners, since a new ctime invalidates a file in the hosts' caches.
give_to() {
    [ "$1" != 0 ] || set -- "${ordinary_user:-0}"
    find "$work" ../runs ! -uid "$1" -exec chown -h "$1:$1" {} +
}

# as_ordinary_user COMMAND...: replaces this shell. That user must be able to execute Homenode's programs.
as_ordinary_user() {
    [ "$UID" = 0 ] || exec "$@"
    chmod a+x "${HOMENODE_SOCKET%/*}"{,/..}
    export HOMENODE_CACHE=$HOMENODE_CACHE-$ordinary_user
    install -d -m 700 -o "$ordinary_user" "$HOMENODE_CACHE"
    exec setpriv --reuid "$ordinary_user" --regid "$ordinary_user" --clear-groups "$@"
}

workers() { echo 1; }
toolchain() { :; }
hidden() { printf '%s\n' "$work" /usr/include /usr/lib/gcc; toolchain; }

# Installs the Debian packages that are missing.
packages() {
    dpkg -s "$@" &> /dev/null ||
        { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"; }
}

# crate NAME VERSION: unpacks a crate here.
crate() {
    cargo info -q "$1@$2"
    local archives=("${CARGO_HOME:-$HOME/.cargo}"/registry/cache/*/"$1-$2.crate")
    tar -xf "${archives[0]}" --strip-components=1
}

# Makes the virtual environment venv with these packages.
venv() {
    packages python3-venv
    /usr/bin/python3 -m venv venv
    venv/bin/pip -q install "$@"
}

# Has each Python whose command line contains this text take a free node.
place_python() {
    cat > "$TMPDIR/sitecustomize.py" << END
import os, sys
if "PLACE" in os.environ and "$1" in " ".join(sys.orig_argv):
    os.execl(os.environ["PLACE"], os.environ["PLACE"], *sys.orig_argv)
END
    export PYTHONPATH=$TMPDIR
}

# wrap COMPILER LAUNCHER: puts a launcher before a compiler. Its name stays: builds begin anew when that changes.
wrap() {
    printf '#!/bin/sh\nPATH=%q exec %q %q "$@"\n' "$PATH" "$2" "$1" > "$TMPDIR/$1"
    chmod +x "$TMPDIR/$1"
    PATH=$TMPDIR:$PATH
}

# distcc-pump puts /usr/bin first in PATH, which would hide that launcher.
distcc-pump() { command distcc-pump env PATH="$PATH" "$@"; }
