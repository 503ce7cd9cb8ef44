//! The program `mosps`.

fn main() -> std::process::ExitCode {
    cli::mosps::main()
}
