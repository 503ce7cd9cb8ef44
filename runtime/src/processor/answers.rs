//! What CPUID tells a guest. Pure.
//!
//! The vendor, the model and the caches are home's, since libraries choose their code and the order of their sums by those too.
//! Bits are numbered as in the manuals of Intel and AMD.

use protocol::messages::processor::HomeProcessor;
use sys::cpuid::{self, Answer, Leaf};

/// The leaf that describes the area of XSAVE.
const XSAVE: u32 = 0xd;
/// Leaves that only describe the topology, and the place of the asking CPU in it.
const TOPOLOGY: [u32; 4] = [0xb, 0x1f, 0x8000_001e, 0x8000_0026];

/// A leaf, a subleaf, a register by its index in an [`Answer`], and bits of that.
type Bits = (u32, u32, usize, &'static [u32]);

/// The bits that promise instructions to programs. The others are hints, or concern the kernel.
#[rustfmt::skip]
const INSTRUCTIONS: [Bits; 10] = [
    (1, 0, 2, &[0, 1, 9, 12, 13, 19, 20, 22, 23, 25, 26, 27, 28, 29, 30]),
    (7, 0, 1, &[0, 3, 4, 5, 8, 11, 14, 16, 17, 18, 19, 21, 23, 24, 26, 27, 28, 29, 30, 31]),
    (7, 0, 2, &[0, 1, 3, 4, 5, 6, 8, 9, 10, 11, 12, 14, 22, 23, 25, 27, 28, 29]),
    (7, 0, 3, &[2, 3, 5, 8, 14, 16, 22, 23, 24, 25]),
    (7, 1, 0, &[0, 1, 2, 3, 4, 5, 7, 21, 23, 31]),
    (7, 1, 3, &[4, 5, 8, 10, 14, 15, 19, 21]),
    (XSAVE, 1, 0, &[0, 1, 2]),
    (0x8000_0001, 0, 2, &[0, 5, 6, 7, 8, 11, 15, 16, 21, 29]),
    (0x8000_0001, 0, 3, &[22, 27, 30, 31]),
    (0x8000_0008, 0, 1, &[0, 4]),
];

/// Instructions by the component of XSAVE that they need. If home's kernel has turned one off, programs there learn it from
/// XGETBV. That instruction cannot be made to fault, so here CPUID has to tell.
#[rustfmt::skip]
const NEEDING: [(u32, Bits); 11] = [
    // AVX.
    (2, (1, 0, 2, &[12, 28, 29])),
    (2, (7, 0, 1, &[5])),
    (2, (7, 0, 2, &[9, 10])),
    (2, (7, 1, 0, &[0, 1, 2, 4, 23])),
    // AVX-512 and AVX10.
    (7, (7, 0, 1, &[16, 17, 21, 26, 27, 28, 30, 31])),
    (7, (7, 0, 2, &[1, 6, 11, 12, 14])),
    (7, (7, 0, 3, &[2, 3, 8, 23])),
    (7, (7, 1, 0, &[5])),
    (7, (7, 1, 3, &[19])),
    // AMX, and APX.
    (18, (7, 0, 3, &[22, 24, 25])),
    (19, (7, 1, 3, &[21])),
];

/// Returns those of these `bits` that a processor has.
fn set_in(leaves: &[Leaf], (leaf, subleaf, register, bits): Bits) -> u32 {
    let answer = cpuid::find(leaves, leaf, subleaf).unwrap_or_default();
    answer[register] & bits.iter().fold(0, |all, bit| all | 1 << bit)
}

/// Clears those of these `bits` that the processor `other` lacks. Returns whether there were any.
fn keep_common(leaves: &mut [Leaf], bits: Bits, other: &[Leaf]) -> bool {
    let lacking = set_in(leaves, bits) & !set_in(other, bits);
    let (leaf, subleaf, register, _) = bits;
    for (.., answer) in leaves
        .iter_mut()
        .filter(|of| (of.0, of.1) == (leaf, subleaf))
    {
        answer[register] &= !lacking;
    }
    lacking != 0
}

/// The answers for the guests of one job.
pub(super) struct Answers {
    shown: Vec<Leaf>,
    own: Vec<Leaf>,
    lacks_some: bool,
}

impl Answers {
    /// `own`: the leaves of this host.
    pub(super) fn new(home: &HomeProcessor, own: Vec<Leaf>) -> Answers {
        let (mut shown, mut lacks_some) = (home.leaves.clone(), false);
        for (component, bits) in NEEDING {
            if home.registers.iter().all(|of| of.number != component) {
                keep_common(&mut shown, bits, &[]);
            }
        }
        for bits in INSTRUCTIONS {
            lacks_some |= keep_common(&mut shown, bits, &own);
        }
        Answers {
            shown,
            own,
            lacks_some,
        }
    }

    pub(super) fn have_all_of_home(&self) -> bool {
        !self.lacks_some
    }

    /// Whether this processor differs from home's in its vendor, model, name or instructions.
    pub(super) fn differ(&self) -> bool {
        let kind = |leaves: &[Leaf]| {
            let texts =
                [0, 0x8000_0002, 0x8000_0003, 0x8000_0004].map(|leaf| cpuid::find(leaves, leaf, 0));
            let model = cpuid::replay(leaves, 1, 0)[0];
            (texts, model, INSTRUCTIONS.map(|bits| set_in(leaves, bits)))
        };
        self.lacks_some || kind(&self.shown) != kind(&self.own)
    }

    /// `pinned` returns the real answer if the thread has chosen one of the CPUs of this host.
    pub(super) fn get(
        &self,
        leaf: u32,
        subleaf: u32,
        pinned: impl FnOnce() -> Option<Answer>,
    ) -> Answer {
        let shown @ [eax, ebx, ecx, edx] = cpuid::replay(&self.shown, leaf, subleaf);
        let own = || cpuid::find(&self.own, leaf, subleaf);
        match (leaf, subleaf) {
            // EBX has the id of the CPU.
            (1, _) => [eax, pinned().map_or(ebx, |real| real[1]), ecx, edx],
            // XSAVE really has the layout of this processor, and an area may be filled on either.
            (XSAVE, 0) => own().map_or(shown, |own| {
                [eax & own[0], ebx.max(own[1]), ecx.max(own[2]), edx & own[3]]
            }),
            (XSAVE, 1) => own().map_or(shown, |own| [eax, ebx.max(own[1]), ecx, edx]),
            (XSAVE, _) => own().unwrap_or(shown),
            _ if TOPOLOGY.contains(&leaf) => own().and_then(|_| pinned()).unwrap_or(shown),
            _ => shown,
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::processor::Component;

    use super::*;

    const AVX2: u32 = 1 << 5;
    const ERMS: u32 = 1 << 9;
    const AVX512: u32 = 1 << 16;
    const SHA: u32 = 1 << 29;

    fn leaves(model: u32, features: u32, area_bytes: u32) -> Vec<Leaf> {
        vec![
            (1, 0, [model, 0, 0, 0]),
            (7, 0, [0, features, 0, 0]),
            (0xb, 0, [model; 4]),
            (XSAVE, 0, [7, area_bytes, area_bytes, 0]),
        ]
    }

    /// Home has the registers of AVX and no others.
    fn answers(home: Vec<Leaf>, own: Vec<Leaf>) -> Answers {
        let registers = vec![Component {
            number: 2,
            offset: 576,
            bytes: 256,
        }];
        Answers::new(
            &HomeProcessor {
                leaves: home,
                registers,
                is_only_for_libc: false,
            },
            own,
        )
    }

    #[test]
    fn a_better_host_shows_home_with_room_for_its_own_registers() {
        let shown = answers(
            leaves(60, AVX2 | ERMS, 832),
            leaves(85, AVX2 | AVX512, 2696),
        );
        assert!(shown.differ() && shown.have_all_of_home());
        assert_eq!(shown.get(1, 0, || None), [60, 0, 0, 0]);
        assert_eq!(shown.get(7, 0, || None), [0, AVX2 | ERMS, 0, 0]);
        assert_eq!(shown.get(XSAVE, 0, || None), [7, 2696, 2696, 0]);
    }

    #[test]
    fn what_the_host_lacks_or_home_has_turned_off_is_hidden() {
        let shown = answers(
            leaves(1, AVX2 | AVX512 | SHA, 832),
            leaves(1, AVX2 | AVX512, 2696),
        );
        assert!(shown.differ() && !shown.have_all_of_home());
        assert_eq!(shown.get(7, 0, || None), [0, AVX2, 0, 0]);
    }

    #[test]
    fn another_model_differs_and_another_hint_does_not() {
        assert!(answers(leaves(1, AVX2, 832), leaves(2, AVX2, 832)).differ());
        assert!(!answers(leaves(1, AVX2, 832), leaves(1, AVX2 | ERMS, 832)).differ());
    }

    #[test]
    fn a_pinned_thread_learns_where_it_is_and_nothing_else() {
        let shown = answers(leaves(60, AVX2, 832), leaves(85, AVX2, 832));
        let pinned = [1, 7, 0xb].map(|leaf| shown.get(leaf, 0, || Some([9; 4])));
        assert_eq!(pinned, [[60, 9, 0, 0], [0, AVX2, 0, 0], [9; 4]]);
    }
}
