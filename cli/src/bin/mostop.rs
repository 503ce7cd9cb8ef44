//! The program `mostop`.

fn main() -> std::process::ExitCode {
    cli::mostop::main(version::of_build!())
}
