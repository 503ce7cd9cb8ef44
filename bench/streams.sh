#!/usr/bin/env bash
# Data that guests on node 2 of this machine write, look at or map, against the native run. Output, RUNS and OTHER are
# as for builds.sh. Needs gcc, Python, 2 GiB in the temporary directory, and a release build.
set -euo pipefail
cd "$(dirname "$0")/.."
top=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
. bench/turns.sh
cd "$work"

in_turns '200,000 small writes to a pipe' '' python3 -Sc '
import os
for _ in range(200_000): os.write(3, b"a line\n")' 3> >(cat > /dev/null)
inside() { "$top/target/release/mosexec" --embedded 2 --on 2 --path-cache all -- "$@"; }
gcc -O2 -o looks -xc - <<< '#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>
int main(int count, char **words) {
    struct stat found;
    for (int i = 0, fd; i < 500000; i++)
        count == 1 ? stat("/etc/passwd", &found) : (read(fd = open("/etc/passwd", 0), &found, 64), close(fd));
}'
in_turns '500,000 times stat of one file' inside ./looks
in_turns '500,000 times open, read and close' '' ./looks read
in_turns '256 MiB through a pipe between two guests' '' sh -c 'head -c 256M /dev/zero | cat > /dev/null'

head -c 2G /dev/urandom > large
sync large
# As on another machine, which does not have the file.
export HOMENODE_FAULT=local-file
in_turns 'checksum of a mapped file of 2 GiB' '' python3 -Sc '
import mmap, os, zlib
zlib.crc32(mmap.mmap(os.open("large", os.O_RDONLY), 0, prot=mmap.PROT_READ))'
