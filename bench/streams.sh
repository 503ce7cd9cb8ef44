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

gcc -O2 -pthread -o loops "$top/bench/streams/loops.c"
for kind in pipe socket terminal; do
    in_turns "200,000 small writes to a $kind" '' ./loops $kind ./loops write
done
in_turns '500,000 times stat of one file' '' ./loops stat
in_turns '500,000 times open, read and close' '' ./loops read
in_turns 'the same beside a second thread' '' ./loops read threaded
in_turns '1 GiB through a pipe between two guests, by 64 KiB' '' ./loops pass 65536
in_turns 'the same by 8 KiB' '' ./loops pass 8192
in_turns '256 MiB from a device at home through such a pipe to another' '' sh -c 'head -c 256M /dev/zero | cat > /dev/null'

head -c 2G /dev/urandom > large
sync large
# As on another machine, which does not have the file.
export HOMENODE_FAULT=local-file
in_turns 'checksum of a mapped file of 2 GiB' '' python3 -Sc '
import mmap, os, zlib
zlib.crc32(mmap.mmap(os.open("large", os.O_RDONLY), 0, prot=mmap.PROT_READ))'
