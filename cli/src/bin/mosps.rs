//! The program `mosps`.

fn main() -> std::process::ExitCode {
    cli::mosps::main(version::of_build!())
}
