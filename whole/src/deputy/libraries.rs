//! What the start of a program reads: its interpreter and its libraries, found as ld.so(8) mostly finds them. A wrong guess costs only time.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs::File;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use foldhash::HashSet;
use object::elf::{self, FileHeader64};
use object::read::elf::{Dyn, FileHeader, ProgramHeader};
use object::{LittleEndian as Little, ReadCache, ReadRef};

const USUAL_DIRECTORIES: [&str; 6] = [
    "/lib/x86_64-linux-gnu",
    "/usr/lib/x86_64-linux-gnu",
    "/lib64",
    "/usr/lib64",
    "/usr/lib",
    "/usr/local/lib",
];
const LOADERS_CACHE: &str = "/etc/ld.so.cache";
/// Most files for one program.
const FILES_MAX: usize = 256;
/// Most bytes of one segment. Code is fetched only if it is no longer: a program runs a small part of a large library.
const SEGMENT_BYTES_MAX: u64 = 8 << 20;

/// What the loader reads of one file, and the files that it opens next.
#[derive(Default)]
struct Needs {
    ranges: Vec<Range<u64>>,
    files: Vec<PathBuf>,
}

/// Whether a file with this `beginning` needs others in order to run.
pub(super) fn is_program(beginning: &[u8]) -> bool {
    beginning.starts_with(&elf::ELFMAG) || beginning.starts_with(b"#!")
}

/// Returns the files that starting `program` reads, with their ranges, and without those that are `known`. They are known afterwards.
pub(super) fn closure(
    program: PathBuf,
    known: &mut HashSet<PathBuf>,
) -> Vec<(PathBuf, Vec<Range<u64>>)> {
    let (mut all, mut queue) = (Vec::new(), VecDeque::from([program]));
    while all.len() < FILES_MAX
        && let Some(path) = queue.pop_front()
    {
        if known.insert(path.clone())
            && let Some(needs) = needs(&path)
        {
            queue.extend(needs.files);
            all.push((path, needs.ranges));
        }
    }
    all
}

fn needs(path: &Path) -> Option<Needs> {
    path.is_file().then_some(())?;
    let data = ReadCache::new(
        File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path)
            .ok()?,
    );
    let bytes = (&data).len().ok()?;
    let whole = || Vec::from_iter(std::iter::once(0..bytes.min(SEGMENT_BYTES_MAX)));
    let beginning = (&data).read_bytes_at(0, bytes.min(256)).ok()?;
    match beginning.strip_prefix(b"#!") {
        Some(line) => {
            let interpreter = line
                .trim_ascii_start()
                .split(u8::is_ascii_whitespace)
                .next()?;
            Some(Needs {
                ranges: whole(),
                files: vec![OsStr::from_bytes(interpreter).into()],
            })
        }
        None => of_elf(path, &data).or_else(|| {
            Some(Needs {
                ranges: whole(),
                files: Vec::new(),
            })
        }),
    }
}

fn of_elf(path: &Path, data: &ReadCache<File>) -> Option<Needs> {
    let segments = FileHeader64::<Little>::parse(data)
        .ok()?
        .program_headers(Little, data)
        .ok()?;
    let loaded = || {
        segments
            .iter()
            .filter(|segment| segment.p_type(Little) == elf::PT_LOAD)
    };
    let mut needs = Needs::default();
    for (index, segment) in loaded().enumerate() {
        let (offset, bytes) = segment.file_range(Little);
        // The first has the symbols and relocations, and those change the writable ones.
        if index == 0 || segment.p_flags(Little) & elf::PF_W != 0 || bytes <= SEGMENT_BYTES_MAX {
            needs
                .ranges
                .push(offset..offset.saturating_add(bytes.min(SEGMENT_BYTES_MAX)));
        }
    }
    let small = || {
        segments
            .iter()
            .filter(|segment| segment.p_filesz(Little) <= 64 << 10)
    };
    if let Some(loader) = small().find_map(|segment| segment.interpreter(Little, data).ok()?) {
        needs
            .files
            .extend([OsStr::from_bytes(loader).into(), LOADERS_CACHE.into()]);
    }
    let entries = small()
        .find_map(|segment| segment.dynamic(Little, data).ok()?)
        .unwrap_or_default();
    let values = |tag: u32| {
        entries
            .iter()
            .filter(move |entry| entry.tag32(Little) == Some(tag))
            .map(|entry| entry.d_val(Little))
    };
    let text = |offset: u64| {
        let address = values(elf::DT_STRTAB).next()?.checked_add(offset)?;
        let segment = loaded().find(|segment| {
            address
                .checked_sub(segment.p_vaddr(Little))
                .is_some_and(|within| within < segment.p_filesz(Little))
        })?;
        let start = segment
            .p_offset(Little)
            .checked_add(address - segment.p_vaddr(Little))?;
        std::str::from_utf8(data.read_bytes_at_until(start..data.len().ok()?, 0).ok()?).ok()
    };
    let origin = path
        .canonicalize()
        .ok()?
        .parent()?
        .to_string_lossy()
        .into_owned();
    let own = values(elf::DT_RUNPATH)
        .chain(values(elf::DT_RPATH))
        .filter_map(text)
        .flat_map(|list| list.split(':'));
    let directories = Vec::from_iter(own.chain(USUAL_DIRECTORIES).map(|directory| {
        PathBuf::from(
            directory
                .replace("${ORIGIN}", &origin)
                .replace("$ORIGIN", &origin),
        )
    }));
    let find = |name: &str| {
        directories
            .iter()
            .map(|directory| directory.join(name))
            .find(|file| file.is_absolute() && file.is_file())
    };
    needs.files.extend(
        values(elf::DT_NEEDED)
            .take(FILES_MAX)
            .filter_map(text)
            .filter_map(find),
    );
    Some(needs)
}

#[test]
fn a_script_needs_its_interpreter_and_that_its_libraries_once() {
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&script, "#! /bin/bash -e\n").unwrap();
    let mut known = HashSet::default();
    let files = closure(script.path().to_owned(), &mut known);
    let names = Vec::from_iter(
        files
            .iter()
            .map(|(path, _)| path.file_name().unwrap().to_str().unwrap()),
    );
    assert!(
        ["bash", "ld.so.cache", "ld-linux-x86-64.so.2", "libc.so.6"]
            .iter()
            .all(|name| names.contains(name)),
        "{names:?}"
    );
    assert_eq!(closure("/bin/bash".into(), &mut known), []);
}
