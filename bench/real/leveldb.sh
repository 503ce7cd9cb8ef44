# LevelDB 1.22, in C++, by CMake and ninja. A crate has its sources.
prepare() {
    packages g++ cmake ninja-build
    crate leveldb-sys 2.0.9
    cmake -S deps/leveldb-1.22 -B build -G Ninja -DCMAKE_BUILD_TYPE=Release -DCMAKE_CXX_COMPILER=/usr/bin/g++ \
        -DLEVELDB_BUILD_TESTS=OFF -DLEVELDB_BUILD_BENCHMARKS=OFF
    # The compiler is to be found by PATH.
    sed -i 's,/usr/bin/g++,g++,' build/CMakeFiles/rules.ninja
}
clean() { ninja -C build -t clean; }
run() { "$@" ninja -C build; }
ideal() { wrap g++ "$PLACE"; ninja -C build -j"$NODES"; }
with_distcc() { wrap g++ distcc; "$@" ninja -C build -j$((2 * NODES)); }
result() { cksum build/libleveldb.a build/leveldbutil; }
