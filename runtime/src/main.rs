//! `homenode-runtime`: started by a home proxy or a node daemon, never by hand.

fn main() -> std::process::ExitCode {
    runtime::main()
}
