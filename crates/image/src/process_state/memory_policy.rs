//! Memory policies, mbind(2): from which NUMA nodes a mapping gets its pages.
//!
//! A program sees the nodes of its home, which a host need not have. The policy is stored in the
//! host's kernel nevertheless: each mapping gets a policy there that prefers all nodes alike. The
//! kernel returns its set of nodes unchanged (MPOL_F_RELATIVE_NODES), so that set can encode the
//! policy of home. The code stays with the mapping through mremap, mprotect, munmap and fork.

use std::io;

use sys::vm;
use sys::window::BATCH_CALLS_MAX;

use crate::ImageError;
use crate::inject::batches::Maker;
use crate::inject::{Injector, ask_main_thread};
pub use crate::schema::Policy;
use crate::schema::{Backing, Image, Mapping};

const MPOL_DEFAULT: u32 = 0;
const MPOL_PREFERRED: u32 = 1;
const MPOL_LOCAL: u32 = 4;
const MPOL_PREFERRED_MANY: u32 = 5;
const MPOL_F_STATIC_NODES: u32 = 1 << 15;
const MPOL_F_RELATIVE_NODES: u32 = 1 << 14;
const MPOL_F_NUMA_BALANCING: u32 = 1 << 13;
const FLAGS: u32 = MPOL_F_STATIC_NODES | MPOL_F_RELATIVE_NODES | MPOL_F_NUMA_BALANCING;
/// Asks for the policy of an address, get_mempolicy(2).
pub const MPOL_F_ADDR: u64 = 2;

/// Mode of the host's policy that encodes one of home in its set of nodes.
const SPELLED: u32 = MPOL_PREFERRED_MANY | MPOL_F_RELATIVE_NODES;
/// All nodes of the host, relative to its own set, if it has at most eight.
const ALL_NODES: u64 = 0xff;
const MODE_SHIFT: u32 = 8;
const FLAGS_SHIFT: u32 = 12;
const NODES_SHIFT: u32 = 16;

/// Size of a set of nodes in calls, in bits: more than any kernel has.
pub const NODES_MAX: u64 = 1025;
/// Length of an answer of get_mempolicy(2): the mode, and from byte 8 on a set of nodes.
pub const ANSWER_BYTES: usize = 8 + 128;

/// Where a policy applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// At home: the policy itself.
    Home,
    /// On a host: encoded.
    Host,
}

impl Policy {
    /// Returns the policy that mbind(2) has set with these arguments, which the home kernel has
    /// accepted; the process may use the nodes `allowed`. `None`: the default.
    pub fn of_arguments(mode: u32, nodes: u64, allowed: u64) -> Option<Policy> {
        let (kind, flags) = (mode & !FLAGS, mode & FLAGS);
        let nodes = match flags & (MPOL_F_STATIC_NODES | MPOL_F_RELATIVE_NODES) {
            0 => nodes & allowed,
            _ => nodes,
        };
        let (kind, nodes) = match kind {
            MPOL_DEFAULT => return None,
            MPOL_PREFERRED if nodes == 0 => (MPOL_LOCAL, 0),
            // MPOL_PREFERRED uses only the first node.
            MPOL_PREFERRED if flags == 0 => (kind, nodes & nodes.wrapping_neg()),
            _ => (kind, nodes),
        };
        let mode = kind | flags;
        Some(Policy { mode, nodes })
    }

    /// Decodes an answer of get_mempolicy(2) at `place`. `None`: the default.
    pub fn of_answer(answer: &[u8; ANSWER_BYTES], place: Place) -> Option<Policy> {
        let word = |at: usize| {
            let bytes = answer[at..at + 8].iter().rev();
            bytes.fold(0u64, |word, byte| word << 8 | u64::from(*byte))
        };
        let (mode, nodes) = (word(0) as u32, word(8));
        match place {
            Place::Home => (mode != MPOL_DEFAULT).then_some(Policy { mode, nodes }),
            Place::Host => (mode == SPELLED).then_some(Policy {
                mode: (nodes >> MODE_SHIFT) as u32 & 0xf
                    | ((nodes >> FLAGS_SHIFT) as u32 & 0x7) << 13,
                nodes: nodes >> NODES_SHIFT,
            }),
        }
    }

    /// Returns mode, flags and nodes as mbind(2) takes them at `place`. `None`: they cannot be
    /// encoded.
    pub fn arguments(self, place: Place) -> Option<(u32, u64)> {
        match place {
            Place::Home => Some((self.mode, self.nodes)),
            Place::Host => {
                let (mode, flags) = (self.mode & !FLAGS, (self.mode & FLAGS) >> 13);
                let fits = mode < 0x10 && self.nodes < 1 << (u64::BITS - NODES_SHIFT);
                let spelled = ALL_NODES
                    | u64::from(mode) << MODE_SHIFT
                    | u64::from(flags) << FLAGS_SHIFT
                    | self.nodes << NODES_SHIFT;
                fits.then_some((SPELLED, spelled))
            }
        }
    }

    /// Mode, with its flags.
    pub fn mode(self) -> u32 {
        self.mode
    }

    /// Bit n for node n.
    pub fn nodes(self) -> u64 {
        self.nodes
    }

    /// Sets the policy of a mapping.
    pub(crate) fn set(
        self,
        maker: &mut Maker<'_>,
        mapping: &Mapping,
        place: Place,
    ) -> Result<(), ImageError> {
        let refuse = || ImageError::Refused("its memory policy names too many nodes".into());
        let (mode, nodes) = self.arguments(place).ok_or_else(refuse)?;
        let at = maker.lend_words(&[nodes]);
        let bytes = mapping.end - mapping.start;
        let args = [mapping.start, bytes, u64::from(mode), at, 65, 0];
        maker.add(libc::SYS_mbind, &args, "set a memory policy");
        match (maker.run(), place) {
            // Home may have other nodes than when the program chose them: the kernel ignores
            // missing ones too.
            (Err(ImageError::Step { .. }), Place::Home) => Ok(()),
            (done, _) => done,
        }
    }
}

fn can_have_one(mapping: &Mapping) -> bool {
    !matches!(mapping.backing, Backing::Vdso | Backing::Vvar)
}

/// Reads the policies of the image's mappings from process `pid`, which is stopped at `place`.
///
/// # Errors
/// The process has ended, or has no room for injected calls.
pub fn capture(pid: i32, image: &mut Image, place: Place) -> Result<(), ImageError> {
    ask_main_thread(pid, "ask for memory policies", |thread| {
        for mapping in image.mappings.iter_mut().filter(|m| can_have_one(m)) {
            let answer = ask(thread, pid, mapping.start)?;
            mapping.policy = answer.and_then(|answer| Policy::of_answer(&answer, place));
        }
        Ok(())
    })
}

/// Asks for the policy at an address. `None`: the kernel has no memory policies.
fn ask(injector: &mut Injector, pid: i32, at: u64) -> io::Result<Option<[u8; ANSWER_BYTES]>> {
    let mut answer = [0; ANSWER_BYTES];
    let room = injector.put(&answer)?;
    let args = [room, room + 8, NODES_MAX, at, MPOL_F_ADDR];
    if injector.call(libc::SYS_get_mempolicy, &args)? < 0 {
        return Ok(None);
    }
    vm::read(pid, room, &mut answer)?;
    Ok(Some(answer))
}

/// As [`capture`] for a process at home that has become a deputy and still has its memory. Returns
/// pairs of a mapping's index and its policy.
pub(crate) fn ask_deputy(
    maker: &mut Maker<'_>,
    image: &Image,
) -> Result<Vec<(usize, Policy)>, ImageError> {
    let mut found = Vec::new();
    let mappings: Vec<(usize, &Mapping)> = image
        .mappings
        .iter()
        .enumerate()
        .filter(|(_, mapping)| can_have_one(mapping))
        .collect();
    for part in mappings.chunks(BATCH_CALLS_MAX) {
        let room = maker.data_address();
        maker.mailbox.data()[..part.len() * ANSWER_BYTES].fill(0);
        for (index, (_, mapping)) in part.iter().enumerate() {
            let at = room + (index * ANSWER_BYTES) as u64;
            let args = [at, at + 8, NODES_MAX, mapping.start, MPOL_F_ADDR];
            maker.add(libc::SYS_get_mempolicy, &args, "ask for memory policies");
        }
        match maker.run() {
            Ok(()) => {}
            // The kernel has no memory policies, or a filter denies the call.
            Err(ImageError::Step { .. }) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        }
        let (answers, _) = maker.mailbox.data().as_chunks::<ANSWER_BYTES>();
        let policies = part.iter().zip(answers).filter_map(|((index, _), answer)| {
            Some((*index, Policy::of_answer(answer, Place::Home)?))
        });
        found.extend(policies);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(mode: u32, nodes: u64) -> [u8; ANSWER_BYTES] {
        let mut answer = [0; ANSWER_BYTES];
        answer[..4].copy_from_slice(&mode.to_le_bytes());
        answer[8..16].copy_from_slice(&nodes.to_le_bytes());
        answer
    }

    #[test]
    fn policies_are_read_as_the_kernel_writes_them() {
        for mode in [1, 2, 3, 4, 5, 6, 2 | 1 << 15, 3 | 1 << 14, 2 | 1 << 13] {
            let policy = Policy {
                mode,
                nodes: 0x8000_0000_0001,
            };
            let (spelled, nodes) = policy.arguments(Place::Host).expect("few nodes");
            let found = Policy::of_answer(&answer(spelled, nodes), Place::Host);
            assert_eq!(found, Some(policy));
        }
        let many = Policy {
            mode: 2,
            nodes: 1 << 48,
        };
        assert_eq!(many.arguments(Place::Host), None);
        assert_eq!(Policy::of_answer(&answer(0, 0), Place::Host), None);
    }

    /// Expected values: answers of get_mempolicy(2) on a machine with nodes 0 and 1.
    #[test]
    fn arguments_are_told_as_by_the_kernel() {
        let told = |mode, nodes| Policy::of_arguments(mode, nodes, 3).map(|p| (p.mode, p.nodes));
        assert_eq!(told(0, 0), None);
        assert_eq!(told(1, 0), Some((4, 0)));
        assert_eq!(told(1, 3), Some((1, 1)));
        assert_eq!(told(2, u64::MAX), Some((2, 3)));
        assert_eq!(told(3 | 1 << 15, 7), Some((3 | 1 << 15, 7)));
        assert_eq!(told(4, 0), Some((4, 0)));
    }
}
