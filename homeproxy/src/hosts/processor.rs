//! Home's processor, and what follows when a host has another one.

use std::sync::LazyLock;

use node::api::job_setup::Setup;
use protocol::messages::processor::HomeProcessor;
use reasons::Reason;
use sys::cpuid::{self, Leaf};
use sys::invocation::Invocation;
use sys::processor::{Component, xsave_components};

use super::Host;

/// Endings of the options with which gcc, clang, rustc, nvcc, zig and Julia compile for the processor that they run on.
const NATIVE_OPTIONS: [&str; 4] = [
    "arch=native",
    "tune=native",
    "cpu=native",
    "cpu-target=native",
];

/// Describes home's processor to a host.
pub(crate) fn of_home(setup: &Setup) -> HomeProcessor {
    static LEAVES: LazyLock<Vec<Leaf>> = LazyLock::new(cpuid::record);
    HomeProcessor {
        leaves: LEAVES.clone(),
        registers: registers_at_home().to_vec(),
        is_only_for_libc: setup.exceeds_home,
    }
}

/// Returns the extended registers of home's processor.
pub(crate) fn registers_at_home() -> &'static [Component] {
    match protocol::fault_injection::point("home-registers") {
        Ok(()) => xsave_components(),
        Err(_) => &[],
    }
}

/// Checks that process `pid` would compile for home's processor on `host`, if it is told to compile for the native one.
///
/// # Errors
/// That is not certain.
pub(crate) fn check_native(setup: &Setup, pid: i32, host: &Host) -> Result<(), Reason> {
    let passes = host
        .abilities()
        .is_none_or(|can| can.processor.passes_for_home);
    let asks = |call: Invocation| call.words().iter().any(|word| is_native_option(word));
    match !passes && !setup.exceeds_home && Invocation::arguments_of(pid).is_ok_and(asks) {
        true => Err(Reason::CompilesForHome),
        false => Ok(()),
    }
}

/// Whether a script, a variable or a file of arguments has such an option anywhere.
pub(crate) fn mentions_native(text: &[u8]) -> bool {
    (NATIVE_OPTIONS.iter()).any(|option| memchr::memmem::find(text, option.as_bytes()).is_some())
}

/// Scripts and assignments such as `CFLAGS=-march=native` only pass the option on.
pub(crate) fn is_native_option(word: &str) -> bool {
    (word.starts_with('-') || word.starts_with("target"))
        && NATIVE_OPTIONS.iter().any(|end| word.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_option_asks_for_the_native_processor() {
        for word in [
            "-march=native",
            "-mtune=native",
            "-Ctarget-cpu=native",
            "target-cpu=native",
        ] {
            assert!(is_native_option(word), "{word}");
        }
        for word in [
            "-march=haswell",
            "CFLAGS=-march=native",
            "cc -march=native",
            "--tb=native",
        ] {
            assert!(!is_native_option(word), "{word}");
        }
    }
}
