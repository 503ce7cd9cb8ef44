//! The program `mosexec`.

fn main() {
    loader::main()
}
