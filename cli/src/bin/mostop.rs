//! The program `mostop`.

fn main() -> std::process::ExitCode {
    cli::mostop::main()
}
