//! Pre-copy: memory of a process is copied before it migrates, while it still runs.
//!
//! The kernel records which pages the process writes meanwhile ([`dirty_tracker`]). They are copied
//! again, round by round ([`convergence`]), into a body that does not run yet
//! ([`Prepared`](crate::restore::precopy_target::Prepared)). Then the process is stopped, and only
//! the rest travels with its image. Pre-copy needs no privilege, and once the process has resumed
//! elsewhere it depends on nothing here.

pub mod convergence;
pub mod dirty_tracker;

use crate::page_runs::{common, without};
use crate::schema::{Image, LOWEST_ADDRESS, Mapping, PAGE_BYTES, PageRun, TASK_END};

/// Memory that is copied ahead: first address and end of each part.
pub type Areas = Vec<(u64, u64)>;

/// Most parts.
pub const AREAS_MAX: usize = 4096;

/// Memory that has arrived before its image.
#[derive(Debug, Default)]
pub struct Came {
    /// Memory reserved for it.
    pub areas: Areas,
    /// Pages that have arrived.
    pub pages: Vec<PageRun>,
}

/// Resident memory of process `pid` in bytes, proc_pid_statm(5).
pub fn resident_bytes(pid: i32) -> u64 {
    sys::proc_text::pages(pid).map_or(0, |pages| pages.resident * PAGE_BYTES)
}

/// Takes pages out of `image` that were sent before and not written since, `clean`.
pub fn split_before(image: &mut Image, clean: &[PageRun]) {
    let clean = usable(image, clean);
    image.before = common(&image.pages, &clean);
    image.pages = without(&image.pages, &clean);
}

/// Returns those of the pages that were `sent` ahead of `image` of which its restore can make memory.
fn usable(image: &Image, sent: &[PageRun]) -> Vec<PageRun> {
    let mappings = image.mappings.iter().filter(|m| m.may_arrive_before());
    common(&Vec::from_iter(mappings.map(Mapping::pages)), sent)
}

/// Whether a restore of `image` would lack pages if only these `came` before it.
pub(crate) fn lacks_pages(image: &Image, came: &[PageRun]) -> bool {
    !without(&image.before, &usable(image, came)).is_empty()
}

/// Converts areas to runs of pages.
pub fn runs_of(areas: &[(u64, u64)]) -> Vec<PageRun> {
    let run = |(start, end): &(u64, u64)| PageRun::between(*start, *end);
    areas.iter().map(run).collect()
}

/// Checks areas from another machine: they must be in order, and within the address space of a
/// process.
pub fn are_sound(areas: &[(u64, u64)]) -> bool {
    let mut last = LOWEST_ADDRESS;
    areas.len() <= AREAS_MAX
        && areas.iter().all(|(start, end)| {
            let is_sound = *start >= last
                && start < end
                && *end <= TASK_END
                && (start | end) % PAGE_BYTES == 0;
            last = *end;
            is_sound
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_pages_travel_with_the_image() {
        let run = |start, count| PageRun { start, count };
        let mut image = crate::schema::tests::image(&[(0x10_0000, 4), (0x10_8000, 8)]);
        // The second mapping grows down, so it is created only with the image.
        image.mappings[1].grows_down = true;
        split_before(&mut image, &[run(0x10_1000, 2), run(0x10_7000, 9)]);
        assert_eq!(image.before, [run(0x10_1000, 2)]);
        assert_eq!(
            image.pages,
            [run(0x10_0000, 1), run(0x10_3000, 1), run(0x10_8000, 8)]
        );
        assert!(Image::decode(&image.encode().expect("an image")).is_ok());
        assert!(!lacks_pages(&image, &image.before) && lacks_pages(&image, &[]));
        image.before = vec![run(0x10_8000, 1)];
        assert!(lacks_pages(&image, &image.before));
        image.before = vec![run(0x7000_0000, 1)];
        assert!(Image::decode(&image.encode().expect("an image")).is_err());
    }

    #[test]
    fn areas_are_checked() {
        assert!(are_sound(&[(0x10_0000, 0x10_1000), (0x10_1000, 0x20_0000)]));
        for bad in [
            &[(0x10_0000, 0x10_0000)][..],
            &[(0x10_0000, 0x10_0800)],
            &[(0x10_0000, 0x10_2000), (0x10_1000, 0x20_0000)],
            &[(0, 0x10_0000)],
            &[(0x10_0000, !4095)],
        ] {
            assert!(!are_sound(bad), "{bad:x?}");
        }
    }
}
