# ripgrep and its dependencies, by cargo, in the dev profile.
prepare() {
    crate ripgrep 14.1.1
    # A copy: an ordinary user cannot read root's toolchain.
    mkdir rust
    cp -a "$(rustc --print sysroot)"/{bin,lib} rust
    CARGO_HOME=$work/cargo rust/bin/cargo fetch -q --locked
}
clean() { rm -rf target; }
run() { CARGO_HOME=$work/cargo PATH=$work/rust/bin:$PATH "$@" cargo build -q --offline --locked; }
ideal() { RUSTC_WRAPPER=$PLACE CARGO_BUILD_JOBS=$NODES run; }
result() { target/debug/rg --sort path 'fn \w+\(' crates | cksum; }
