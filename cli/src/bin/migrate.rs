//! The program `migrate`: the short name of `mosmigrate`.

fn main() -> std::process::ExitCode {
    cli::mosmigrate::main(version::of_build!())
}
