//! What home and a host tell each other of their processors.

use serde::{Deserialize, Serialize};
use sys::cpuid::Leaf;
use sys::processor::Component;

/// Home's processor, which a host shows to its guests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeProcessor {
    /// Its answers to CPUID.
    pub leaves: Vec<Leaf>,
    /// Its extended registers.
    pub registers: Vec<Component>,
    /// Whether only the C library is held to it, as under `--processor all`.
    pub is_only_for_libc: bool,
}

/// How a host gets to answer the CPUID of its guests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Interception {
    /// The processor makes every CPUID fault.
    #[default]
    Faulting,
    /// Guests execute copies of programs and libraries in which an instruction that faults replaces CPUID.
    Patching,
}

/// The processor of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostProcessor {
    /// Its features, by the names of `/proc/cpuinfo`.
    pub features: Vec<String>,
    /// Its extended registers.
    pub registers: Vec<Component>,
    /// What the host uses if its processor differs from home's.
    pub interception: Interception,
    /// Whether every CPUID of a guest is sure to name the model and all features of home.
    pub passes_for_home: bool,
}
