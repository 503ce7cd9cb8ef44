//! The program `mosexec`.

fn main() {
    loader::main(version::of_build!())
}
