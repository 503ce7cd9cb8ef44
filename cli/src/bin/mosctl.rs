//! The program `mosctl`.

fn main() -> std::process::ExitCode {
    cli::mosctl::main(version::of_build!())
}
