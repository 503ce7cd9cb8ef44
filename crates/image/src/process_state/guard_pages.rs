//! Guard pages, madvise(2) `MADV_GUARD_INSTALL`, on a host whose kernel has none: there they are
//! mappings without access.
//!
//! Such a mapping has `MARK`, by which it is a guard page again when the process leaves. So
//! nothing has to be remembered while the process forks, or unmaps its memory.

use crate::page_runs;
use crate::schema::{Backing, Image, Mapping, PageRun};

/// Advice that no program gives to memory without access: it is never read, nor in a core.
const MARK: [i32; 2] = [libc::MADV_DONTDUMP, libc::MADV_RANDOM];

/// Puts mappings without access in the place of the image's guard pages.
pub fn replace(image: &mut Image) {
    let guards = std::mem::take(&mut image.guards);
    if guards.is_empty() {
        return;
    }
    let mut mappings = Vec::with_capacity(image.mappings.len() + 2 * guards.len());
    for mapping in std::mem::take(&mut image.mappings) {
        let own = [mapping.pages()];
        let guarded = page_runs::common(&own, &guards);
        if guarded.is_empty() {
            mappings.push(mapping);
            continue;
        }
        let open = page_runs::without(&own, &guarded);
        let parts = open.iter().map(|run| (run, false));
        let mut parts: Vec<_> = parts.chain(guarded.iter().map(|run| (run, true))).collect();
        parts.sort_unstable_by_key(|(run, _)| run.start);
        for (run, is_guard) in parts {
            let mut part = part(&mapping, run);
            if is_guard {
                (part.prot, part.advice) = (libc::PROT_NONE, MARK.to_vec());
                part.grows_down = false;
            }
            mappings.push(part);
        }
    }
    image.mappings = mappings;
    // The sums are those of the former mappings.
    image.sums.clear();
    // Memory that is watched for writes shows guard pages as written.
    image.before = page_runs::without(&image.before, &guards);
}

/// Reverses [`replace`] in an image that was captured on such a host.
pub fn put_back(image: &mut Image) {
    let is_mark = |m: &Mapping| {
        m.prot == libc::PROT_NONE && MARK.iter().all(|advice| m.advice.contains(advice))
    };
    for index in 0..image.mappings.len() {
        if !is_mark(&image.mappings[index]) {
            continue;
        }
        let (start, end) = (image.mappings[index].start, image.mappings[index].end);
        let after = image.mappings.get(index + 1).filter(|m| m.start == end);
        let before = image.mappings[..index].last().filter(|m| m.end == start);
        // The rest of the former mapping. A stack has its guard pages below it.
        let rest = after.filter(|m| !is_mark(m)).or(before);
        let (prot, advice) = match rest {
            Some(rest) => (rest.prot, rest.advice.clone()),
            None => (libc::PROT_READ | libc::PROT_WRITE, Vec::new()),
        };
        let guard = &mut image.mappings[index];
        (guard.prot, guard.advice) = (prot, advice);
        image.guards.push(guard.pages());
    }
    image.guards.sort_unstable_by_key(|run| run.start);
}

/// The part of a mapping that has these pages.
fn part(mapping: &Mapping, run: &PageRun) -> Mapping {
    let skipped = run.start - mapping.start;
    let mut part = mapping.clone();
    (part.start, part.end) = (run.start, run.end());
    part.grows_down = mapping.grows_down && skipped == 0;
    if let Backing::File { offset, .. } | Backing::Shared { offset, .. } = &mut part.backing {
        *offset += skipped;
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::tests::image;

    fn guarded(guards: &[(u64, u64)]) -> Image {
        let mut image = image(&[(0x10_2000, 1)]);
        let run = |&(start, count): &(u64, u64)| PageRun { start, count };
        image.guards = guards.iter().map(run).collect();
        image
    }

    fn places(image: &Image) -> Vec<(u64, u64, i32)> {
        let place = |m: &Mapping| (m.start, m.end, m.prot);
        image.mappings.iter().map(place).collect()
    }

    #[test]
    fn guard_pages_become_mappings_and_guard_pages_again() {
        let runs = [(0x10_0000, 1), (0x10_4000, 2), (0x10_f000, 1)];
        let mut image = guarded(&runs);
        replace(&mut image);
        assert!(image.guards.is_empty());
        let expected = [
            (0x10_0000, 0x10_1000, 0),
            (0x10_1000, 0x10_4000, 3),
            (0x10_4000, 0x10_6000, 0),
            (0x10_6000, 0x10_8000, 3),
            (0x10_8000, 0x10_f000, 3),
            (0x10_f000, 0x11_0000, 0),
            (0x20_0000, 0x20_2000, 3),
        ];
        assert_eq!(places(&image), expected);
        let encoded = image.encode().expect("an image to encode");
        assert!(Image::decode(&encoded).is_ok());
        put_back(&mut image);
        assert_eq!(image.guards, guarded(&runs).guards);
        assert!(
            image
                .mappings
                .iter()
                .all(|m| m.prot == 3 && m.advice.is_empty())
        );
        let encoded = image.encode().expect("an image to encode");
        assert!(Image::decode(&encoded).is_ok());
    }

    #[test]
    fn other_memory_without_access_stays_as_it_is() {
        let mut image = guarded(&[]);
        image.mappings[0].prot = libc::PROT_NONE;
        put_back(&mut image);
        assert!(image.guards.is_empty());
        assert_eq!(image.mappings[0].prot, libc::PROT_NONE);
    }
}
