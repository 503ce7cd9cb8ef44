//! Processor features that programs can use: they test for them when they start, and rely on them
//! from then on.

use std::arch::x86_64::__cpuid_count;
use std::collections::BTreeSet;
use std::fs;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// A part of the registers that XSAVE saves, and where in its area.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Component {
    /// Bit of the component in XCR0 and XSTATE_BV.
    pub number: u32,
    /// In bytes from the start of the area.
    pub offset: usize,
    /// How long it is.
    pub bytes: usize,
}

/// Components of this processor from number 2 on; x87 and SSE, 0 and 1, have the same place on all.
pub fn xsave_components() -> &'static [Component] {
    /// CPUID leaf that tells of them: 0 for one that there is not.
    const LEAF: u32 = 0xd;
    static COMPONENTS: LazyLock<Vec<Component>> = LazyLock::new(|| {
        let enabled = crate::cpuid::enabled_components();
        let numbers = (2..63).filter(|number| enabled >> number & 1 == 1);
        let told = numbers.map(|number| (number, __cpuid_count(LEAF, number)));
        told.filter(|(_, told)| told.eax != 0)
            .map(|(number, told)| Component {
                number,
                offset: told.ebx as usize,
                bytes: told.eax as usize,
            })
            .collect()
    });
    &COMPONENTS
}

/// Whether the kernel saves registers by XSAVE, in the form that [`xsave_components`] describes.
pub fn has_xsave() -> bool {
    /// CPUID leaf that tells of it.
    const LEAF: u32 = 1;
    const OSXSAVE: u32 = 1 << 27;
    __cpuid_count(LEAF, 0).ecx & OSXSAVE != 0
}

/// Flags of `/proc/cpuinfo` that stand for something a program can use without the kernel's help. Flags
/// that only the kernel or a virtual machine minds are left out: they need not agree.
const OF_PROGRAMS: &[&str] = &[
    "sse",
    "sse2",
    "pni",
    "ssse3",
    "sse4_1",
    "sse4_2",
    "sse4a",
    "avx",
    "avx2",
    "fma",
    "fma4",
    "xop",
    "f16c",
    "aes",
    "pclmulqdq",
    "vaes",
    "vpclmulqdq",
    "gfni",
    "sha_ni",
    "sha512",
    "sm3",
    "sm4",
    "adx",
    "bmi1",
    "bmi2",
    "tbm",
    "abm",
    "popcnt",
    "movbe",
    "rdrand",
    "rdseed",
    "rdtscp",
    "rdpid",
    "fsgsbase",
    "cx16",
    "lahf_lm",
    "rtm",
    "hle",
    "clflushopt",
    "clwb",
    "cldemote",
    "clzero",
    "movdiri",
    "movdir64b",
    "serialize",
    "waitpkg",
    "monitorx",
    "xsave",
    "xsaveopt",
    "xsavec",
    "xgetbv1",
    "erms",
    "fsrm",
    "ospke",
    "user_shstk",
    "avx_vnni",
    "avx_ifma",
    "avx_vnni_int8",
    "avx_vnni_int16",
    "avx_ne_convert",
    "cmpccxadd",
    "avx512f",
    "avx512dq",
    "avx512cd",
    "avx512bw",
    "avx512vl",
    "avx512_vbmi2",
    "avx512_vnni",
    "avx512_bitalg",
    "avx512_vpopcntdq",
    "avx512vbmi",
    "avx512ifma",
    "avx512_bf16",
    "avx512_fp16",
    "avx512_vp2intersect",
    "amx_tile",
    "amx_int8",
    "amx_bf16",
    "amx_fp16",
    "amx_complex",
    "apx",
    "3dnow",
    "3dnowext",
    "mmxext",
    "prefetchi",
];

/// Of this machine, by the names that `/proc/cpuinfo` has for them. All of its processors have the same.
pub fn features() -> Vec<String> {
    features_of(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default())
}

fn features_of(cpuinfo: &str) -> Vec<String> {
    let line = cpuinfo.lines().find(|line| line.starts_with("flags"));
    let flags = line
        .and_then(|line| line.split_once(':'))
        .map_or("", |(_, flags)| flags);
    let flags: BTreeSet<&str> = flags.split_whitespace().collect();
    let of_programs = flags.into_iter().filter(|flag| OF_PROGRAMS.contains(flag));
    of_programs.map(str::to_owned).collect()
}

/// Features without which an instruction does something else, and is not refused: LZCNT and TZCNT are BSR
/// and BSF then.
const UNNOTICED: &[&str] = &["abm", "bmi1"];

/// Whether a processor with the features `here` executes the instructions of programs that were started with
/// those of `there`, or refuses them.
///
/// # Errors
/// The missing features, in words.
pub fn agrees(there: &[String], here: &[String]) -> Result<(), String> {
    match missing(there, here, UNNOTICED) {
        None => Ok(()),
        Some(missing) => Err(format!(
            "its processors lack {missing}, which programs that were started at home may use"
        )),
    }
}

/// Lists the features of `used` that are `meant` and not `offered`, if there are any.
fn missing(used: &[String], offered: &[String], meant: &[&str]) -> Option<String> {
    let lacking = used
        .iter()
        .filter(|feature| !offered.contains(feature))
        .map(String::as_str);
    let missing = Vec::from_iter(lacking.filter(|feature| meant.contains(feature)));
    (!missing.is_empty()).then(|| missing.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_that_programs_use_count() {
        let of =
            |flags: &str| features_of(&format!("processor\t: 0\nflags\t\t: {flags}\nbugs\t: x\n"));
        let home = of("fpu sse avx512f avx2 hypervisor pti");
        assert_eq!(home, ["avx2", "avx512f", "sse"]);
        let better = of("sse avx2 abm bmi1");
        assert_eq!(agrees(&better, &of("sse abm bmi1")), Ok(()));
        let error = agrees(&better, &of("sse avx2")).expect_err("two are missing");
        assert!(
            error.starts_with("its processors lack abm, bmi1, which"),
            "{error}"
        );
    }

    #[test]
    fn this_machine_has_some_and_agrees_with_itself() {
        let own = features();
        assert!(own.iter().any(|feature| feature == "sse2"), "{own:?}");
        assert_eq!(agrees(&own, &own), Ok(()));
    }
}
