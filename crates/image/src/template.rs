//! Templates: memory that forked processes have in common, which a host keeps once for all of them.
//!
//! The host holds it in a [process](crate::restore::template) from which their bodies are forked, so the kernel shares the
//! pages copy-on-write. An image names the pages that it takes from the template in [`Image::before`].

use std::io;

use crate::capture::maps::{self, Line};
use crate::capture::pagemap::PageMap;
use crate::page_runs::{common, united, without};
use crate::precopy::{AREAS_MAX, Areas, runs_of};
use crate::restore::init::{PLACES, window_at};
use crate::restore::pages::ReadAt;
use crate::schema::{Image, LOWEST_ADDRESS, Mapping, PageRun, TASK_END};

/// Addresses that a template reserves on each side of a mapping, which may have grown in a sibling.
const GROWTH_BYTES: u64 = 256 << 20;

/// The private memory of a process.
#[derive(Debug, Default)]
pub struct Written {
    /// The mappings that a template of it needs.
    pub areas: Vec<PageRun>,
    /// Its pages in them that differ from a fresh mapping.
    pub pages: Vec<PageRun>,
}

impl Written {
    /// Surveys process `pid`, which may be running.
    ///
    /// # Errors
    /// The process has ended, or hides its memory.
    pub fn by(pid: i32) -> io::Result<Written> {
        let (page_map, mut all) = (PageMap::of(pid)?, Written::default());
        let is_private = |line: &&Line| {
            !line.shared && line.prot & libc::PROT_READ != 0 && !line.name.starts_with("[v")
        };
        for line in maps::read(pid)?.iter().filter(is_private) {
            let pages = page_map.written(line)?.there;
            if !pages.is_empty() {
                all.pages.extend(pages);
                all.areas.push(PageRun::between(
                    line.start.saturating_sub(GROWTH_BYTES).max(LOWEST_ADDRESS),
                    (line.end + GROWTH_BYTES).min(TASK_END),
                ));
            }
        }
        let mut areas = without(&united(&all.areas, &[]), &runs_of(&PLACES.map(window_at)));
        areas.truncate(AREAS_MAX);
        // The mappings of a running process may have changed between two lines.
        let pages = common(&united(&all.pages, &[]), &areas);
        Ok(Written { areas, pages })
    }

    /// Returns the pages that process `pid` still shares with those that it was forked from, or with.
    ///
    /// # Errors
    /// The process has ended.
    pub fn inherited(&self, pid: i32) -> io::Result<Vec<PageRun>> {
        let page_map = PageMap::of(pid)?;
        Ok(Vec::from_iter(
            self.pages.iter().flat_map(|run| page_map.inherited(*run)),
        ))
    }
}

/// Takes the pages out of `image` that are `equal` in a template. Returns the rest of `contents`, which are those of its pages.
pub fn cut(image: &mut Image, equal: &[PageRun], contents: Option<&[u8]>) -> Option<Vec<u8>> {
    let rest = without(&image.pages, equal);
    let contents = contents.map(|all| Vec::from_iter(slices(&image.pages, all, &rest)).concat());
    image.before = common(&image.pages, equal);
    image.pages = rest;
    contents
}

/// Returns the contents of each of `parts`, given the `contents` of `runs`. Each part lies within one run.
pub fn slices<'a>(
    runs: &'a [PageRun],
    mut contents: &'a [u8],
    parts: &'a [PageRun],
) -> impl Iterator<Item = &'a [u8]> {
    let mut runs = runs.iter().peekable();
    parts.iter().map_while(move |part| {
        while let Some(passed) = runs.next_if(|run| run.end() <= part.start) {
            contents = contents.get(passed.bytes() as usize..)?;
        }
        let offset = (part.start - runs.peek()?.start) as usize;
        contents.get(offset..offset + part.bytes() as usize)
    })
}

/// Whether a body can have a mapping of `image` by a fork of a template with these `areas`. It is inherited whole or not at
/// all: the kernel does not join an inherited part with a new one, and mremap(2) of the two would fail.
fn is_inheritable(image: &Image, m: &Mapping, areas: &[PageRun]) -> bool {
    m.may_arrive_before() && !image.has_later(m) && common(&[m.pages()], areas) == [m.pages()]
}

/// Returns the mappings that the body of `image` keeps of a template with these `areas`: those that have pages of it, and
/// their neighbours, with which mprotect(2) may have to join them.
pub(crate) fn inherited(image: &Image, areas: &[PageRun]) -> Areas {
    let all = Vec::from_iter(
        image
            .mappings
            .iter()
            .filter(|m| is_inheritable(image, m, areas)),
    );
    let adjacent = all.chunk_by(|low, high| low.end == high.start);
    let used = adjacent.filter(|mappings| mappings.iter().any(|m| image.has_before(m)));
    used.flatten().map(|m| (m.start, m.end)).collect()
}

/// Copies those pages from a template with these `areas` that a body cannot inherit by a fork: they become pages of `image`,
/// which has these `contents`.
///
/// # Errors
/// The template cannot be read, or the contents do not match the image.
pub fn copy_uninheritable(
    image: &mut Image,
    contents: &mut Vec<u8>,
    areas: &[PageRun],
    read: ReadAt<'_>,
) -> io::Result<()> {
    let inheritable = image
        .mappings
        .iter()
        .filter(|m| is_inheritable(image, m, areas));
    let copied = without(
        &image.before,
        &Vec::from_iter(inheritable.map(Mapping::pages)),
    );
    let is_sound = contents.len() as u64 == image.page_bytes()
        && common(&image.before, &image.pages).is_empty()
        && without(&image.before, areas).is_empty();
    if !is_sound {
        return Err(io::Error::other("the pages do not match the image"));
    }
    let own = slices(&image.pages, contents, &image.pages).map(Some);
    let mut parts = Vec::from_iter(image.pages.iter().copied().zip(own));
    parts.extend(copied.iter().map(|run| (*run, None)));
    parts.sort_unstable_by_key(|(run, _)| run.start);
    let mut all = Vec::with_capacity(contents.len());
    for (run, own) in &parts {
        let from = all.len();
        sys::buffer::resize(&mut all, from + run.bytes() as usize);
        match own {
            Some(own) => all[from..].copy_from_slice(own),
            None => read(run.start, &mut all[from..])?,
        }
    }
    image.pages = Vec::from_iter(parts.into_iter().map(|(run, _)| run));
    image.before = without(&image.before, &copied);
    *contents = all;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::PAGE_BYTES;
    use crate::schema::tests::image;

    /// Contents in which each page is filled with its number.
    fn numbered(runs: &[PageRun]) -> Vec<u8> {
        let bytes = runs.iter().flat_map(|run| run.start..run.end());
        bytes.map(|at| (at / PAGE_BYTES) as u8).collect()
    }

    fn read(at: u64, into: &mut [u8]) -> io::Result<()> {
        into.copy_from_slice(&numbered(&[PageRun::between(at, at + into.len() as u64)]));
        Ok(())
    }

    #[test]
    fn a_mapping_that_has_outgrown_its_template_gets_copies() {
        let run = |start, count| PageRun { start, count };
        let mut image = image(&[(0x10_0000, 8), (0x10_8000, 3), (0x10_e000, 2)]);
        let all = numbered(&image.pages);
        let mut contents = cut(&mut image, &[run(0x10_2000, 8)], Some(&all)).unwrap();
        assert_eq!(image.before, [run(0x10_2000, 6), run(0x10_8000, 2)]);
        assert!(contents == numbered(&image.pages));

        let too_small = [run(0x10_0000, 9)];
        assert!(copy_uninheritable(&mut image, &mut contents, &too_small, &read).is_err());
        copy_uninheritable(&mut image, &mut contents, &[run(0xf_0000, 28)], &read).unwrap();
        assert_eq!(image.before, [run(0x10_2000, 6)]);
        assert_eq!(image.page_bytes(), 7 * PAGE_BYTES);
        assert!(contents == numbered(&image.pages));
        assert!(Image::decode(&image.encode().unwrap()).is_ok());
    }
}
