//! Extended registers (x87, SSE, AVX and further) in a form for every processor.
//!
//! The kernel uses the layout of the processor's XSAVE instruction. Offsets of the components and
//! the total length differ between processors. So each component travels by itself:
//!
//! ```text
//!   464 bytes  x87 and SSE, as FXSAVE lays them out
//!     8        MAGIC, where the kernel has words of its own
//!     8        components that are not in their initial state: XSTATE_BV
//!              for each of them from 2 on: number and length, 4 bytes each, then its content
//! ```

use std::io;

use sys::processor::{Component, xsave_components};
use sys::ptrace;

use crate::schema::Thread;

const LEGACY_BYTES: usize = 464;
const MAGIC: [u8; 8] = *b"HNXSTATE";
/// Start and end of the header in an area of XSAVE; it begins with XSTATE_BV.
pub(super) const HEADER: usize = 512;
pub(super) const HEADER_END: usize = 576;
/// Components x87 and SSE, which lie in the first 512 bytes.
pub(super) const LEGACY: u64 = 0b11;
/// Access rights of a thread by memory protection keys. A process that has allocated keys cannot
/// migrate to a processor without them; for others the component has no effect.
pub(super) const PKRU: u32 = 9;
/// Tiles of AMX. The kernel loads them only into a thread that has used them before.
pub(crate) const TILES: u32 = 18;

/// Whether there is data in the [`TILES`] of these registers.
pub(crate) fn hold_tiles(packed: &[u8]) -> bool {
    word(packed, LEGACY_BYTES + MAGIC.len()).is_some_and(|in_use| in_use >> TILES & 1 == 1)
}

/// Reads the extended registers of stopped thread `tid`.
///
/// # Errors
/// The thread has ended.
pub(crate) fn of(tid: i32) -> io::Result<Vec<u8>> {
    let area = ptrace::xstate(tid)?;
    pack(&area, xsave_components()).ok_or_else(|| io::Error::other("an area without its header"))
}

/// Loads extended registers into stopped thread `tid`.
///
/// # Errors
/// The thread has ended, or this processor lacks a component that is in use.
pub(crate) fn load(tid: i32, packed: &[u8]) -> io::Result<()> {
    // The kernel accepts only an area of the length that it returns itself.
    let bytes = ptrace::xstate(tid)?.len();
    let mut area = unpack(packed, xsave_components(), bytes).map_err(io::Error::other)?;
    if area.len() != bytes {
        area = convert(&area, xsave_components(), bytes).map_err(io::Error::other)?;
    }
    ptrace::set_xstate(tid, &area)
}

/// Whether a thread can have data in the components `here` for which those `there` have no place.
pub fn exceed(here: &[Component], there: &[Component]) -> bool {
    let is_lacking = |own: &Component| there.iter().all(|other| other.number != own.number);
    here.iter().any(|own| own.number != PKRU && is_lacking(own))
}

/// Checks that a processor with the components `there` has all in which these `threads` have data.
///
/// # Errors
/// The name of registers that it lacks.
pub fn check_threads(threads: &[Thread], there: &[Component]) -> Result<(), String> {
    threads
        .iter()
        .try_for_each(|thread| check(&thread.xstate, there))
}

/// The same for stopped thread `tid`. One that has ended needs no registers.
///
/// # Errors
/// As [`check_threads`].
pub fn check_stopped(tid: i32, there: &[Component]) -> Result<(), String> {
    of(tid).map_or(Ok(()), |packed| check(&packed, there))
}

fn check(packed: &[u8], there: &[Component]) -> Result<(), String> {
    let is_packed = word(packed, LEGACY_BYTES) == Some(u64::from_le_bytes(MAGIC));
    let in_use = word(packed, LEGACY_BYTES + MAGIC.len()).filter(|_| is_packed);
    let is_lacking = |number: &u32| *number != PKRU && there.iter().all(|of| of.number != *number);
    let mut used = (2..u64::BITS).filter(|number| in_use.unwrap_or(0) >> number & 1 == 1);
    used.rfind(is_lacking)
        .map_or(Ok(()), |number| Err(name(number)))
}

/// Checks that registers from outside are well-formed, if they are meant for this processor.
///
/// # Errors
/// In words, what is wrong.
pub(crate) fn check_form(packed: &[u8]) -> Result<(), String> {
    let own = xsave_components();
    let bytes = own.iter().map(|part| part.offset + part.bytes).max();
    match check(packed, own) {
        Ok(()) => unpack(packed, own, bytes.unwrap_or(0)).map(drop),
        Err(_) => Ok(()),
    }
}

/// Returns registers that a processor with the components `there` can load: these, or only their x87 and SSE.
pub fn loadable(packed: &[u8], there: &[Component]) -> Vec<u8> {
    match check(packed, there) {
        Ok(()) => packed.to_vec(),
        Err(_) => [&packed[..LEGACY_BYTES], &MAGIC, &LEGACY.to_le_bytes()].concat(),
    }
}

pub(super) fn word(bytes: &[u8], at: usize) -> Option<u64> {
    let word = bytes.get(at..)?.first_chunk::<8>()?;
    Some(u64::from_le_bytes(*word))
}

fn pack(area: &[u8], components: &[Component]) -> Option<Vec<u8>> {
    let in_use = word(area, HEADER)?;
    let mut kept = in_use & LEGACY;
    let mut parts = Vec::new();
    for component in components {
        let content = area.get(component.offset..component.offset + component.bytes);
        // Zeros are the initial state; some processors mark it as in use all the same.
        let Some(content) = content.filter(|content| content.iter().any(|byte| *byte != 0)) else {
            continue;
        };
        if in_use >> component.number & 1 == 1 {
            kept |= 1 << component.number;
            parts.extend(component.number.to_le_bytes());
            parts.extend((component.bytes as u32).to_le_bytes());
            parts.extend(content);
        }
    }
    let mut packed = area.get(..LEGACY_BYTES)?.to_vec();
    packed.extend(MAGIC);
    packed.extend(kept.to_le_bytes());
    packed.extend(parts);
    Some(packed)
}

fn unpack(packed: &[u8], components: &[Component], bytes: usize) -> Result<Vec<u8>, String> {
    const MALFORMED: &str = "malformed registers";
    if packed
        .get(LEGACY_BYTES..)
        .and_then(|rest| rest.first_chunk())
        != Some(&MAGIC)
    {
        // From an old checkpoint, in the layout of that processor.
        return Ok(packed.to_vec());
    }
    let mut in_use = word(packed, LEGACY_BYTES + MAGIC.len()).ok_or(MALFORMED)? & LEGACY;
    let mut area = vec![0; bytes.max(HEADER_END)];
    area[..LEGACY_BYTES].copy_from_slice(&packed[..LEGACY_BYTES]);
    let mut rest = &packed[LEGACY_BYTES + 16..];
    while let Some((head, after)) = rest.split_first_chunk::<8>() {
        let (number, length) = (
            word(head, 0).unwrap_or(0) as u32,
            word(head, 0).unwrap_or(0) >> 32,
        );
        let (content, after) = after.split_at_checked(length as usize).ok_or(MALFORMED)?;
        rest = after;
        let place = components
            .iter()
            .find(|component| component.number == number && component.bytes == content.len())
            .and_then(|own| area.get_mut(own.offset..own.offset + own.bytes));
        match place {
            Some(place) => {
                place.copy_from_slice(content);
                in_use |= 1 << number;
            }
            None if number == PKRU => {}
            None => return Err(format!("the processor has no {}", name(number))),
        }
    }
    if !rest.is_empty() {
        return Err(MALFORMED.to_owned());
    }
    area[HEADER..HEADER + 8].copy_from_slice(&in_use.to_le_bytes());
    Ok(area)
}

/// Lays out an `area` of an old checkpoint, which is in the form of an unknown processor. Only AVX has the same place on all.
fn convert(area: &[u8], components: &[Component], bytes: usize) -> Result<Vec<u8>, String> {
    const AVX: Component = Component {
        number: 2,
        offset: HEADER_END,
        bytes: 256,
    };
    let in_use = word(area, HEADER).ok_or("malformed registers")?;
    let unplaced = in_use & !(LEGACY | 1 << AVX.number | 1 << PKRU);
    if unplaced != 0 {
        let name = name(unplaced.trailing_zeros());
        return Err(format!(
            "an earlier release has saved its {name} in the layout of another processor"
        ));
    }
    unpack(
        &pack(area, &[AVX]).ok_or("malformed registers")?,
        components,
        bytes,
    )
}

/// Names the processor feature of a component, as in the manuals.
fn name(number: u32) -> String {
    match number {
        2 => "AVX registers".into(),
        3 | 4 => "MPX registers".into(),
        5..=7 => "AVX-512 registers".into(),
        17 | 18 => "AMX registers".into(),
        19 => "APX registers".into(),
        _ => format!("extended registers {number}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn data_in_tiles_is_seen() {
        let tiles = [Component {
            number: TILES,
            offset: 2816,
            bytes: 8192,
        }];
        let mut area = vec![0; 2816 + 8192];
        area[HEADER..HEADER + 8].copy_from_slice(&(1u64 << TILES).to_le_bytes());
        assert!(pack(&area, &tiles).is_some_and(|packed| !hold_tiles(&packed)));
        area[3000] = 1;
        assert!(pack(&area, &tiles).is_some_and(|packed| hold_tiles(&packed)));
    }

    fn component(number: u32, offset: usize, bytes: usize) -> Component {
        Component {
            number,
            offset,
            bytes,
        }
    }

    /// A Haswell, a Skylake server, and a Zen 4, which has protection keys where the others have
    /// AVX-512.
    fn processors() -> [(Vec<Component>, usize); 3] {
        let avx = component(2, 576, 256);
        let of = |places: [(u32, usize, usize); 4]| {
            let further = places.map(|(number, offset, bytes)| component(number, offset, bytes));
            [vec![avx], further.to_vec()].concat()
        };
        let skylake = [(5, 1088, 64), (6, 1152, 512), (7, 1664, 1024), (9, 2688, 8)];
        let zen = [(5, 832, 64), (6, 896, 512), (7, 1408, 1024), (9, 2432, 8)];
        [(vec![avx], 832), (of(skylake), 2696), (of(zen), 2440)]
    }

    /// An area with these components in use, each filled with its own byte.
    fn area((components, bytes): &(Vec<Component>, usize), in_use: u64) -> Vec<u8> {
        let mut area = vec![0; *bytes];
        area[..LEGACY_BYTES].fill(0x5a);
        let mut header = in_use & LEGACY;
        for own in components.iter().filter(|c| in_use >> c.number & 1 == 1) {
            area[own.offset..own.offset + own.bytes].fill(own.number as u8 | 0x40);
            header |= 1 << own.number;
        }
        area[HEADER..HEADER + 8].copy_from_slice(&header.to_le_bytes());
        area
    }

    proptest! {
        #[test]
        fn each_component_finds_its_place(in_use in 0_u64..1024, from in 0_usize..3, to in 0_usize..3) {
            let processors = processors();
            let (from, to) = (&processors[from], &processors[to]);
            let packed = pack(&area(from, in_use), &from.0).expect("an area");
            let unpacked = unpack(&packed, &to.0, to.1);
            let has_more = (5..8).any(|n| in_use >> n & 1 == 1) && from.0.len() > to.0.len();
            if has_more {
                prop_assert_eq!(unpacked, Err("the processor has no AVX-512 registers".to_owned()));
            } else {
                // Components that the first thread lacks are in their initial state there.
                let there: u64 = from.0.iter().map(|own| 1 << own.number).sum();
                prop_assert_eq!(unpacked, Ok(area(to, in_use & (there | LEGACY))));
            }
        }

        #[test]
        fn nonsense_is_refused_or_fits(mut packed in proptest::collection::vec(any::<u8>(), 480..2000)) {
            packed[LEGACY_BYTES..LEGACY_BYTES + 8].copy_from_slice(&MAGIC);
            for (components, bytes) in processors() {
                if let Ok(area) = unpack(&packed, &components, bytes) {
                    prop_assert_eq!(area.len(), bytes);
                }
            }
        }
    }

    #[test]
    fn registers_that_this_processor_lacks_are_noticed_before_they_are_loaded() {
        let future = (vec![component(40, 576, 64)], 640);
        let checked = |in_use| {
            check(
                &pack(&area(&future, in_use), &future.0).unwrap(),
                xsave_components(),
            )
        };
        assert_eq!(checked(LEGACY), Ok(()));
        assert!(
            checked(1 << 40)
                .unwrap_err()
                .contains("extended registers 40")
        );
    }

    #[test]
    fn an_area_of_an_old_checkpoint_is_as_it_was() {
        let processor = &processors()[1];
        let old = area(processor, 0x2e7);
        assert_eq!(unpack(&old, &processor.0, processor.1), Ok(old.clone()));
    }

    #[test]
    fn an_area_of_an_old_checkpoint_fits_another_processor_as_far_as_avx() {
        let [haswell, skylake, zen] = processors();
        let converted = convert(&area(&skylake, 0x207), &haswell.0, haswell.1);
        assert_eq!(converted, Ok(area(&haswell, 0b111)));
        assert!(
            convert(&area(&skylake, 0x87), &zen.0, zen.1).is_err_and(|why| why.contains("AVX-512"))
        );
    }

    #[test]
    fn registers_that_are_not_used_need_no_place() {
        let [haswell, skylake, _] = processors();
        let mut unused = area(&skylake, 0b111);
        // As written by processors that do not track the initial state.
        unused[HEADER..HEADER + 8].copy_from_slice(&0x2e7_u64.to_le_bytes());
        let packed = pack(&unused, &skylake.0).expect("an area");
        assert_eq!(
            unpack(&packed, &haswell.0, haswell.1),
            Ok(area(&haswell, 0b111))
        );
    }
}
