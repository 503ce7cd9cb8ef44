//! One file for each thing that is read when a process is captured and set when it is restored.

pub mod clock_lead;
pub mod clocks;
mod compacted_area;
pub mod cpu_time;
pub mod cpu_timers;
pub mod extended_registers;
pub mod fatal_signals;
pub mod guard_pages;
pub mod landlock;
pub mod mapped_files;
pub mod memory_locks;
pub mod memory_policy;
pub mod own_filters;
pub mod pending_signals;
pub mod prctl;
pub mod processor_faults;
pub mod protection_keys;
pub(crate) mod record_locks;
pub mod register_room;
pub(crate) mod registers;
pub mod resend_signals;
pub mod rlimits;
pub mod robust_futexes;
pub mod shared_memory;
pub mod signal_frames;
mod step_out;
pub mod vdso;
