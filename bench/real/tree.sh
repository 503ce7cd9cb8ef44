# shellcheck shell=bash
# A large tree: 28,000 files of Linux. make reads all of them at first. After an edit it stats all, and reads one directory.
prepare() {
    packages make rsync git xz-utils
    apt-get download -qq linux-source-6.1
    dpkg-deb --fsys-tarfile ./*.deb | tar -xO ./usr/src/linux-source-6.1.tar.xz |
        tar -xJ --strip-components=1 linux-source-6.1/{arch,Documentation,sound}
    rm ./*.deb
    mkdir out
    find arch Documentation sound -type f -regex '[-_./A-Za-z0-9]*' | LC_ALL=C sort | awk '
        BEGIN { print "all:" }
        { target = $0; sub("/[^/]*$", "", target); gsub("/", "+", target); print "out/" target ": " $0 }
        !seen[target]++ { print "all: out/" target }
        END { print "out/%:; @cat $^ | md5sum > $@" }' > Makefile
}
clean() { rm -f out/*; }
run() { "$@" make -rs; }
result() { cat out/* | cksum; }
