//! What programs may use of processors: all, a level that many have, or what some nodes have in common.
//!
//! Programs choose their code when they start, by what the processor there has. Libraries let themselves be
//! told in the environment to leave something out: [`variables`].

use anyhow::bail;
pub use cluster::load::Features;

/// A feature by which libraries choose their code.
struct Feature {
    /// Name in `/proc/cpuinfo`.
    name: &'static str,
    /// Name in the tunable `glibc.cpu.hwcaps`; empty: the C library does not look for the feature.
    glibc: &'static str,
    /// Bit in `OPENSSL_ia32cap`, OPENSSL_ia32cap(3).
    openssl: Option<u32>,
}

const fn feature(name: &'static str, glibc: &'static str, openssl: Option<u32>) -> Feature {
    Feature {
        name,
        glibc,
        openssl,
    }
}

/// Nodes exchange them as [`Features`], in which the first is bit 0: new ones belong at the end.
const FEATURES: &[Feature] = &[
    feature("pni", "", None),
    feature("ssse3", "SSSE3", Some(41)),
    feature("cx16", "", None),
    feature("lahf_lm", "", None),
    feature("popcnt", "POPCNT", None),
    feature("sse4_1", "SSE4_1", None),
    feature("sse4_2", "SSE4_2", None),
    feature("movbe", "MOVBE", Some(54)),
    feature("xsave", "", None),
    feature("avx", "AVX", Some(60)),
    feature("f16c", "", None),
    feature("fma", "FMA", None),
    feature("avx2", "AVX2", Some(69)),
    feature("bmi1", "BMI1", Some(67)),
    feature("bmi2", "BMI2", Some(72)),
    feature("abm", "LZCNT", None),
    feature("avx512f", "AVX512F", Some(80)),
    feature("avx512bw", "AVX512BW", Some(94)),
    feature("avx512cd", "AVX512CD", None),
    feature("avx512dq", "AVX512DQ", Some(81)),
    feature("avx512vl", "AVX512VL", Some(95)),
    // Without it the loader of glibc saves registers by XSAVE, which needs more room on the stack where a
    // processor has more registers.
    feature("xsavec", "", None),
    feature("aes", "", Some(57)),
    feature("pclmulqdq", "", Some(33)),
    feature("rdrand", "", Some(62)),
    feature("rdseed", "", Some(82)),
    feature("adx", "", Some(83)),
    feature("sha_ni", "", Some(93)),
    feature("gfni", "", Some(104)),
    feature("vaes", "", Some(105)),
    feature("vpclmulqdq", "", Some(106)),
    feature("avx512ifma", "", Some(85)),
    feature("xop", "", Some(43)),
    feature("fma4", "FMA4", None),
    feature("rtm", "RTM", None),
];
const _: () = assert!(FEATURES.len() <= u64::BITS as usize);

/// Levels of the x86-64 psABI, each with what it adds to the one before it.
const LEVELS: [(&str, &[&str]); 4] = [
    ("x86-64", &[]),
    (
        "x86-64-v2",
        &[
            "pni", "ssse3", "cx16", "lahf_lm", "popcnt", "sse4_1", "sse4_2",
        ],
    ),
    (
        "x86-64-v3",
        &[
            "movbe", "xsave", "avx", "f16c", "fma", "avx2", "bmi1", "bmi2", "abm",
        ],
    ),
    (
        "x86-64-v4",
        &["avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"],
    ),
];

/// Processors of which OpenBLAS has code, the best first, each with a feature that those below it lack.
const OPENBLAS: [(&str, &str); 4] = [
    ("avx512vl", "SkylakeX"),
    ("avx2", "Haswell"),
    ("avx", "Sandybridge"),
    ("sse4_2", "Nehalem"),
];
/// The oldest 64-bit processor that OpenBLAS knows.
const OPENBLAS_OLDEST: &str = "Prescott";

/// What NumPy chooses by, in the names of all its releases, each with the feature that it needs. NumPy's
/// packages run without them.
const NUMPY: [(&str, &str); 6] = [
    ("avx", "AVX"),
    ("f16c", "F16C"),
    ("fma", "FMA3"),
    ("avx2", "AVX2 X86_V3"),
    ("avx512f", "AVX512F AVX512CD"),
    (
        "avx512vl",
        "AVX512_SKX AVX512_CLX AVX512_CNL AVX512_ICL AVX512_SPR X86_V4",
    ),
];

/// What programs may use, as users write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Baseline {
    named: Features,
    /// Whether also what all nodes have.
    common: bool,
}

/// Returns those of the features that programs choose by; `names` are of `/proc/cpuinfo`.
pub fn features<S: AsRef<str>>(names: &[S]) -> Features {
    let is_named = |feature: &Feature| names.iter().any(|name| name.as_ref() == feature.name);
    let numbered = FEATURES.iter().enumerate();
    let bits = numbered.filter(|(_, feature)| is_named(feature));
    Features(bits.fold(0, |all, (bit, _)| all | 1 << bit))
}

fn has(features: Features, name: &str) -> bool {
    self::features(&[name]).missing_in(features) == Features(0)
}

impl Baseline {
    /// Reads `all`, `common`, levels and names of features, with commas between them.
    ///
    /// # Errors
    /// A word is none of these; with all that are.
    pub fn parse(text: &str) -> anyhow::Result<Baseline> {
        let mut baseline = Baseline {
            named: Features(0),
            common: false,
        };
        for word in text.to_ascii_lowercase().split(',').map(str::trim) {
            let level = LEVELS.iter().position(|(level, _)| *level == word);
            let added = match (word, level) {
                ("all", _) => Features(u64::MAX),
                ("common", _) => {
                    baseline.common = true;
                    continue;
                }
                (_, Some(last)) => {
                    let names = LEVELS[..=last].iter().flat_map(|(_, added)| *added);
                    features(&names.collect::<Vec<_>>())
                }
                (name, None) => features(&[name]),
            };
            if added == Features(0) && level.is_none() {
                let levels = LEVELS.map(|(level, _)| level).join(", ");
                let names: Vec<&str> = FEATURES.iter().map(|feature| feature.name).collect();
                bail!(
                    "{word:?} is not a known CPU level or feature: allowed are all, common, {levels}, {}",
                    names.join(", ")
                );
            }
            baseline.named.0 |= added.0;
        }
        Ok(baseline)
    }

    /// Whether it allows features that a processor with these lacks.
    pub fn exceeds(self, features: Features) -> bool {
        self.named.missing_in(features) != Features(0)
    }

    /// Returns what programs are to do without if they may run on `nodes`, with these features each.
    pub fn withheld(self, nodes: &[Features]) -> Features {
        let all = nodes
            .iter()
            .fold(Features(0), |all, own| Features(all.0 | own.0));
        let lacking = nodes.iter().map(|own| all.missing_in(*own));
        let lacking = lacking.fold(0, |lacking, own| lacking | own.0);
        match (self.common, lacking) {
            // Nodes that are alike have nothing to withhold.
            (true, 0) => Features(0),
            (true, _) => Features(!(all.0 & !lacking)).missing_in(self.named),
            (false, _) => Features(!0).missing_in(self.named),
        }
    }
}

/// Returns the names of features, as in `/proc/cpuinfo`.
pub fn names(features: Features) -> Vec<&'static str> {
    let named = FEATURES.iter().map(|feature| feature.name);
    named.filter(|name| has(features, name)).collect()
}

/// Returns environment variables that have libraries do without features, if the variables are as `found`
/// says. What the user has set counts.
pub fn variables(
    withheld: Features,
    found: impl Fn(&str) -> Option<String>,
) -> Vec<(&'static str, String)> {
    let without: Vec<&Feature> = FEATURES
        .iter()
        .filter(|feature| has(withheld, feature.name))
        .collect();
    if without.is_empty() {
        return Vec::new();
    }
    let mut variables = vec![(
        "GLIBC_TUNABLES",
        tunables(&without, found("GLIBC_TUNABLES")),
    )];
    let openssl = without.iter().filter_map(|feature| feature.openssl);
    let openssl = openssl.fold(0_u128, |all, bit| all | 1 << bit);
    let (low, high) = (openssl as u64, (openssl >> 64) as u64);
    let openblas = OPENBLAS.iter().find(|(need, _)| !has(withheld, need));
    let numpy = NUMPY.iter().filter(|(need, _)| has(withheld, need));
    // NumPy refuses to start with both variables.
    let numpy = numpy.filter(|_| found("NPY_ENABLE_CPU_FEATURES").is_none());
    let numpy: Vec<&str> = numpy.map(|(_, names)| *names).collect();
    let others = [
        ("OPENSSL_ia32cap", format!("~{low:#x}:~{high:#x}")),
        (
            "OPENBLAS_CORETYPE",
            openblas
                .map_or(OPENBLAS_OLDEST, |(_, name)| name)
                .to_owned(),
        ),
        ("NPY_DISABLE_CPU_FEATURES", numpy.join(" ")),
    ];
    let is_free = |(name, value): &(&str, String)| !value.is_empty() && found(name).is_none();
    variables.extend(others.into_iter().filter(is_free));
    variables
}

/// Adds to the tunables of the C library that it is to do `without` features, ld.so(8).
fn tunables(without: &[&Feature], found: Option<String>) -> String {
    const HWCAPS: &str = "glibc.cpu.hwcaps=";
    let found = found.unwrap_or_default();
    let tunables = found.split(':').filter(|tunable| !tunable.is_empty());
    let (own, mut others): (Vec<&str>, Vec<&str>) =
        tunables.partition(|tunable| tunable.starts_with(HWCAPS));
    let named = without.iter().filter(|feature| !feature.glibc.is_empty());
    let named = named.map(|feature| format!("-{}", feature.glibc));
    let own = own.iter().filter_map(|own| own.strip_prefix(HWCAPS));
    let all: Vec<String> = named.chain(own.map(str::to_owned)).collect();
    let hwcaps = format!("{HWCAPS}{}", all.join(","));
    others.push(&hwcaps);
    others.join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn withheld(baseline: &str, nodes: &[Features]) -> Vec<&'static str> {
        names(Baseline::parse(baseline).unwrap().withheld(nodes))
    }

    #[test]
    fn levels_and_features_add_up() {
        let home = [features(&["avx2"])];
        assert!(withheld("all", &home).is_empty());
        let v3 = withheld("x86-64-v3", &home);
        assert!(v3.contains(&"avx512f") && v3.contains(&"xsavec") && !v3.contains(&"avx2"));
        let more = withheld("x86-64-v3, avx512f", &home);
        assert_eq!(more.len() + 1, v3.len());
        assert_eq!(withheld("x86-64", &home).len(), FEATURES.len());
        assert_eq!(withheld("X86-64-V3, AVX512F", &home), more);
        assert_eq!(withheld("All", &home), withheld("all", &home));
        for wrong in ["", "x86-64-v5", "avx3", "avx2,,fma"] {
            let error = Baseline::parse(wrong).unwrap_err().to_string();
            assert!(
                error.contains("is not a known CPU level or feature"),
                "{error}"
            );
            assert!(error.contains("common, x86-64, x86-64-v2"), "{error}");
        }
    }

    #[test]
    fn what_one_node_lacks_is_not_common() {
        let old = features(&["ssse3", "avx"]);
        let new = features(&["ssse3", "avx", "avx2"]);
        assert!(withheld("common", &[new, new]).is_empty());
        let without = withheld("common", &[old, new]);
        assert!(without.contains(&"avx2") && without.contains(&"avx512f"));
        assert!(!without.contains(&"avx") && !without.contains(&"ssse3"));
        assert!(!withheld("common,avx2", &[old, new]).contains(&"avx2"));
    }

    #[test]
    fn libraries_are_told_in_their_own_words() {
        let none = |_: &str| None;
        assert_eq!(variables(Features(0), none), []);
        let without = features(&["avx512f", "avx512vl", "vaes", "pclmulqdq"]);
        let expected = [
            ("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-AVX512F,-AVX512VL"),
            ("OPENSSL_ia32cap", "~0x200000000:~0x20080010000"),
            ("OPENBLAS_CORETYPE", "Haswell"),
            (
                "NPY_DISABLE_CPU_FEATURES",
                "AVX512F AVX512CD AVX512_SKX AVX512_CLX AVX512_CNL AVX512_ICL AVX512_SPR X86_V4",
            ),
        ];
        let expected = expected.map(|(name, value)| (name, value.to_owned()));
        assert_eq!(variables(without, none), expected);
    }

    #[test]
    fn what_the_user_has_set_counts() {
        let found = |name: &str| match name {
            "GLIBC_TUNABLES" => Some("glibc.cpu.hwcaps=-ERMS:glibc.malloc.check=1".to_owned()),
            "OPENBLAS_CORETYPE" => Some("Zen".to_owned()),
            "NPY_ENABLE_CPU_FEATURES" => Some("AVX2".to_owned()),
            _ => None,
        };
        let set = variables(features(&["avx2"]), found);
        let names: Vec<&str> = set.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["GLIBC_TUNABLES", "OPENSSL_ia32cap"]);
        assert_eq!(
            set[0].1,
            "glibc.malloc.check=1:glibc.cpu.hwcaps=-AVX2,-ERMS"
        );
    }
}
