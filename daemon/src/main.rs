//! The program `mosd`.

fn main() -> std::process::ExitCode {
    daemon::mosd::main(version::of_build!())
}
