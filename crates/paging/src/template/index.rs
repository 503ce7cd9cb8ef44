//! What a template contains, as home remembers it: a digest of each page.
//!
//! Only root can ask the kernel whether two processes share a page, so contents are compared. The digest is GMAC, which is
//! several times as fast as a cryptographic hash. Its random key and its results never leave this process, so whatever a
//! program writes, two different pages collide with a probability below 2^-119.

use std::collections::BTreeMap;
use std::io;

use image::page_runs::{self, append};
use image::postcopy::source::Source;
use image::schema::{PAGE_BYTES, PageRun};
use image::template::slices;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SystemRandom, generate};

const PAGE: usize = PAGE_BYTES as usize;

type Digest = [u8; 16];

/// The digests of pages, by address.
pub struct Index {
    key: LessSafeKey,
    digests: BTreeMap<u64, Digest>,
}

impl Index {
    pub(super) fn new() -> io::Result<Index> {
        let key = generate::<[u8; 16]>(&SystemRandom::new())
            .and_then(|key| UnboundKey::new(&AES_128_GCM, &key.expose()))
            .map_err(|_| io::Error::other("the kernel has no random bytes"))?;
        Ok(Index {
            key: LessSafeKey::new(key),
            digests: BTreeMap::new(),
        })
    }

    /// Returns the index of the pages of `runs` in process `pid`.
    ///
    /// # Errors
    /// The process has ended, or lacks one of them.
    pub fn of_process(pid: i32, runs: &[PageRun]) -> io::Result<Index> {
        let mut index = Index::new()?;
        each_page(pid, runs, |start, page| {
            index.insert(PageRun { start, count: 1 }, Some(page))
        })?;
        Ok(index)
    }

    fn digest(&self, page: &[u8]) -> Option<Digest> {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(page), &mut []);
        tag.ok()?.as_ref().try_into().ok()
    }

    /// Adds pages with these `contents`; `None`: zeros.
    pub(super) fn insert(&mut self, run: PageRun, contents: Option<&[u8]>) {
        let mut pages = contents.unwrap_or_default().chunks_exact(PAGE);
        for at in addresses(&[run]) {
            let digest = self.digest(pages.next().unwrap_or(&[0; PAGE]));
            self.digests.extend(digest.map(|digest| (at, digest)));
        }
    }

    /// Returns the index of some of its pages.
    pub(super) fn part(&self, runs: &[PageRun]) -> Index {
        let entry = |at| Some((at, *self.digests.get(&at)?));
        Index {
            key: self.key.clone(),
            digests: addresses(runs).filter_map(entry).collect(),
        }
    }

    /// Returns its pages.
    pub fn pages(&self) -> Vec<PageRun> {
        let mut runs = Vec::new();
        self.digests.keys().for_each(|at| append(&mut runs, *at));
        runs
    }

    /// Size of its pages.
    pub fn bytes(&self) -> u64 {
        self.digests.len() as u64 * PAGE_BYTES
    }

    /// Returns those pages of `runs` in which process `pid` has the same contents.
    ///
    /// # Errors
    /// The process has ended.
    pub fn equal_in_process(&self, pid: i32, runs: &[PageRun]) -> io::Result<Vec<PageRun>> {
        let (known, mut equal) = (page_runs::common(runs, &self.pages()), Vec::new());
        each_page(pid, &known, |at, page| self.compare(at, page, &mut equal))?;
        Ok(equal)
    }

    /// Returns those pages of `runs` whose `contents` are the same.
    pub fn equal_in(&self, runs: &[PageRun], contents: &[u8]) -> Vec<PageRun> {
        let (known, mut equal) = (page_runs::common(runs, &self.pages()), Vec::new());
        let pages = slices(runs, contents, &known).flat_map(|run| run.chunks_exact(PAGE));
        for (at, page) in addresses(&known).zip(pages) {
            self.compare(at, page, &mut equal);
        }
        equal
    }

    fn compare(&self, at: u64, page: &[u8], equal: &mut Vec<PageRun>) {
        if self
            .digest(page)
            .is_some_and(|own| self.digests.get(&at) == Some(&own))
        {
            append(equal, at);
        }
    }
}

/// Returns about `count` pages of `runs`, spread evenly.
pub fn sample(runs: &[PageRun], count: u64) -> Vec<PageRun> {
    // An odd distance: programs tend to write pages at distances that are powers of two.
    let distance = (page_runs::bytes(runs) / PAGE_BYTES / count) as usize | 1;
    let page = |start| PageRun { start, count: 1 };
    addresses(runs).step_by(distance).map(page).collect()
}

/// Has `visit` see the address and the content of each page of `runs` in process `pid`.
fn each_page(pid: i32, runs: &[PageRun], mut visit: impl FnMut(u64, &[u8])) -> io::Result<()> {
    let (mut source, mut addresses) = (Source::new(pid, runs), addresses(runs));
    let mut contents = Vec::new();
    while source.contents(&mut contents)? {
        for (page, at) in contents.chunks_exact(PAGE).zip(&mut addresses) {
            visit(at, page);
        }
        contents.clear();
    }
    Ok(())
}

fn addresses(runs: &[PageRun]) -> impl Iterator<Item = u64> {
    runs.iter()
        .flat_map(|run| (run.start..run.end()).step_by(PAGE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_equal_only_with_the_same_bytes_at_the_same_address() {
        let run = |first: u64, count| PageRun {
            start: first * PAGE_BYTES,
            count,
        };
        let pages = |fillings: &[u8]| Vec::from_iter(fillings.iter().flat_map(|n| [*n; PAGE]));
        let mut index = Index::new().unwrap();
        index.insert(run(1, 5), Some(&pages(&[1, 2, 3, 4, 5])));
        index.insert(run(8, 2), None);
        let mut contents = pages(&[0, 1, 2, 3, 5, 4, 0, 0, 9]);
        contents[3 * PAGE - 1] ^= 1;
        let own = [run(0, 6), run(7, 3)];
        let equal = index.equal_in(&own, &contents);
        assert_eq!(equal, [run(1, 1), run(3, 1), run(8, 1)]);
        let part = index.part(&equal[1..]);
        assert_eq!(part.equal_in(&own, &contents), equal[1..]);
    }
}
