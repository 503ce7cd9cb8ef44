# ripgrep and its dependencies, by cargo, in the dev profile.
prepare() {
    crate ripgrep 14.1.1
    ln -s "$(rustc --print sysroot)" rust
    CARGO_HOME=$work/cargo rust/bin/cargo fetch -q --locked
}
toolchain() { realpath rust; }
clean() { rm -rf target; }
run() { CARGO_HOME=$work/cargo PATH=$(toolchain)/bin:$PATH "$@" cargo build -q --offline --locked; }
ideal() { RUSTC_WRAPPER=$PLACE CARGO_BUILD_JOBS=$NODES run; }
result() { target/debug/rg --sort path 'fn \w+\(' crates | cksum; }
