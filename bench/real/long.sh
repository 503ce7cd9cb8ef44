# The core of Linux and its memory management, in the default configuration, by make: a job of several minutes.
prepare() {
    packages gcc make flex bison bc libelf-dev libssl-dev xz-utils
    # Debian keeps only the latest fixes of a release, so the third number cannot be pinned.
    apt-get download -qq linux-source-6.1
    dpkg-deb --fsys-tarfile ./*.deb | tar -xO ./usr/src/linux-source-6.1.tar.xz | tar -xJ --strip-components=1
    rm ./*.deb
    make -sj"$(nproc)" defconfig prepare
}
is_long() { :; }
clean() { find kernel mm -name '*.[oa]' -delete; }
run() { "$@" make -s kernel/ mm/; }
result() { cat kernel/*.o mm/*.o | cksum; }
