//! `migrate`: the short name of `mosmigrate`.
#![forbid(unsafe_code)]

mod mosmigrate;

fn main() -> std::process::ExitCode {
    mosmigrate::main()
}
