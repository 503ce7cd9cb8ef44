//! The program `mosmigrate`.

fn main() -> std::process::ExitCode {
    cli::mosmigrate::main(version::of_build!())
}
