# The core of Linux's file systems and memory management, in the smallest configuration, by make.
prepare() {
    packages gcc make flex bison bc libelf-dev xz-utils
    # Debian keeps only the latest fixes of a release, so the third number cannot be pinned.
    apt-get download -qq linux-source-6.1
    dpkg-deb --fsys-tarfile ./*.deb | tar -xO ./usr/src/linux-source-6.1.tar.xz | tar -xJ --strip-components=1
    rm ./*.deb
    make -sj"$(nproc)" tinyconfig prepare
}
clean() { find fs mm -name '*.[oa]' -delete; }
run() { "$@" make -s fs/ mm/; }
ideal() { wrap gcc "$PLACE"; MAKEFLAGS=-j$NODES run; }
with_distcc() { wrap gcc distcc; MAKEFLAGS=-j$((2 * NODES)) run "$@"; }
result() { cat fs/*.o mm/*.o | cksum; }
