//! `homenode-homeproxy`: started by `mosexec`, never by hand.

fn main() -> impl std::process::Termination {
    homeproxy::run()
}
