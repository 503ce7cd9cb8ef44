//! Mappings of a captured process: their backing, and which of their pages travel with the image.

use reasons::Reason;
use sys::vm;

use crate::ImageError;
use crate::capture::maps::Line;
use crate::capture::memory_survey::Survey;
use crate::capture::pagemap::PageMap;
use crate::inject::Loan;
use crate::process_state::shared_memory::{self, Group};
use crate::schema::{
    ADVICE, Backing, FIRST_AT_HOME, FileIdentity, Image, LOWEST_ADDRESS, Lock, Mapping, PAGE_BYTES,
    PAGES_BYTES_MAX, PageRun, READ_ONLY,
};

/// Facts about the node and the other processes that a capture needs.
pub struct Surroundings<'a> {
    /// Identifies the file behind a mapping by its content.
    pub identify: &'a mut dyn FnMut(&Line) -> Result<FileIdentity, Unidentified>,
    /// Tells what is behind a shared mapping that may be written, or may change.
    pub behind: &'a mut dyn FnMut(&Line) -> Behind,
    /// Returns another process that has the same shared memory mapped and does not migrate along.
    pub sharer: &'a dyn Fn(&Line) -> Option<i32>,
    /// For processes that migrate together: shared memory that is in one of their images already.
    pub group: Option<&'a mut Group>,
    /// Memory that the tracer watches for writes, first address and end of each part:
    /// [`crate::precopy::dirty_tracker`], and mappings of paged objects.
    pub watched: &'a [(u64, u64)],
}

/// Source of a shared mapping's memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Behind {
    /// Memory that only processes which have it mapped can reach.
    Memory,
    /// A file of home, by the number of its shared object: [`FIRST_AT_HOME`] or a higher one.
    Home(u64),
    /// A file that others may use. The reason why it keeps the process.
    Stays(Reason),
}

/// Reason why a mapped file cannot be identified for another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unidentified {
    /// The file does not change: the mapped pages are sent instead.
    Shipped,
    /// The file may change, and the process must see that. The reason, for the user.
    Stays(String),
}

/// Adds the mappings of process `pid`, and the runs of its pages.
pub(crate) fn add_mappings(
    image: &mut Image,
    pid: i32,
    mut survey: Survey,
    loan: Option<Loan>,
    surroundings: &mut Surroundings<'_>,
) -> Result<(), ImageError> {
    let lines = std::mem::take(&mut survey.lines);
    let mut mapped = Mapped {
        pid,
        survey,
        loan,
        surroundings,
        page_map: PageMap::of(pid).map_err(ImageError::step("open the page map", pid))?,
        last: None,
    };
    for line in &lines {
        add_mapping(image, line, &mut mapped)?;
    }
    let bytes = image.page_bytes();
    if bytes > PAGES_BYTES_MAX {
        return Err(ImageError::Stays {
            pid,
            reason: Reason::TooMuchMemory(bytes >> 20),
        });
    }
    Ok(())
}

/// Sources for the description of one process's mappings.
struct Mapped<'a, 'b> {
    pid: i32,
    surroundings: &'a mut Surroundings<'b>,
    page_map: PageMap,
    survey: Survey,
    /// Lets the process make calls; `None`: it has just executed a program, and shares nothing.
    loan: Option<Loan>,
    /// The last mapping of a file, and that file: a program is mapped in several parts, one after
    /// the other.
    last: Option<(Line, FileIdentity)>,
}

fn add_mapping(
    image: &mut Image,
    line: &Line,
    mapped: &mut Mapped<'_, '_>,
) -> Result<(), ImageError> {
    let pid = mapped.pid;
    let stays = |reason| ImageError::Stays { pid, reason };
    let mut watched = mapped.surroundings.watched.iter();
    // The mapping may have grown since.
    let is_watched = watched.any(|(start, end)| *start < line.end && line.start < *end);
    let is_ours = |flag: &[u8; 2]| is_watched && (flag == WATCHED || line.shared && flag == b"um");
    let mut staying = STAYING.iter().filter(|(flag, _)| !is_ours(flag));
    if let Some((_, reason)) = staying.find(|(flag, _)| line.has(flag)) {
        return Err(stays(reason.clone()));
    }
    if line.start < LOWEST_ADDRESS {
        return Err(stays(Reason::PageZero));
    }
    let backing = match line.name.as_str() {
        "[vsyscall]" => return Ok(()),
        "[vdso]" => Backing::Vdso,
        name if name.starts_with("[vvar") => Backing::Vvar,
        _ if line.shared => shared_backing(image, line, mapped)?,
        // A private mapping of /dev/zero is anonymous memory, though it shows the name.
        _ if line.inode == 0 || line.name == "/dev/zero" => Backing::Anonymous,
        _ => match identify(line, mapped) {
            Ok(identity) => Backing::File {
                file: intern(&mut image.files, identity),
                offset: line.offset,
            },
            Err(Unidentified::Shipped) => Backing::Anonymous,
            Err(Unidentified::Stays(why)) => {
                return Err(stays(Reason::MappedFile(line.name.clone(), why)));
            }
        },
    };
    if !matches!(backing, Backing::Vdso | Backing::Vvar) {
        let (map, start, end) = (&mapped.page_map, line.start, line.end);
        let step = |error: std::io::Error| match error.kind() {
            std::io::ErrorKind::Unsupported => stays(Reason::failed(error)),
            _ => ImageError::step("read the page map", pid)(error),
        };
        let runs = match (backing, mapped.loan) {
            (Backing::Anonymous, Some(loan)) if line.shared => {
                shared_memory::pages(pid, loan, line, map)?
            }
            (Backing::Shared { object, .. }, _)
                if image.shared[object as usize] >= FIRST_AT_HOME =>
            {
                Vec::new()
            }
            (Backing::Shared { .. }, Some(loan)) => {
                let group = mapped.surroundings.group.as_mut();
                match group.is_some_and(|group| !group.insert(line)) {
                    true => Vec::new(),
                    false => shared_memory::pages(pid, loan, line, map)?,
                }
            }
            (Backing::Anonymous, _) if line.inode != 0 => vec![PageRun {
                start,
                count: (end - start) / PAGE_BYTES,
            }],
            _ if line.shared => Vec::new(),
            _ => {
                let mut written = mapped.survey.written(map, line).map_err(step)?;
                image.guards.append(&mut written.guards);
                let is_hidden = line.prot & libc::PROT_READ == 0 && !vm::shows_protected();
                if is_hidden && !written.there.is_empty() {
                    return Err(stays(Reason::Hidden));
                }
                written.there
            }
        };
        image.pages.extend(runs);
    }
    let advice = ADVICE.iter().filter(|(flag, _)| line.has(flag));
    image.mappings.push(Mapping {
        start: line.start,
        end: line.end,
        prot: line.prot,
        grows_down: line.name == "[stack]" || line.has(b"gd"),
        shared: line.shared,
        advice: match backing {
            Backing::Vdso | Backing::Vvar => Vec::new(),
            _ => advice.map(|(_, advice)| *advice).collect(),
        },
        policy: None,
        lock: Lock::of(line),
        key: line.key,
        counts_whole: line.has(b"ac"),
        backing,
    });
    Ok(())
}

/// Flag of memory whose writes are tracked by a userfaultfd.
const WATCHED: &[u8; 2] = b"uw";

/// Flags of mappings that keep a process at home, with their reasons.
const STAYING: &[(&[u8; 2], Reason)] = &[
    (b"ss", Reason::ShadowStack),
    (b"sl", Reason::Sealed),
    (b"um", Reason::FillsPages),
    (WATCHED, Reason::WatchesPages),
    (b"ui", Reason::FillsPages),
    (b"ht", Reason::HugePages),
];

/// Backing of a shared mapping that can migrate: a file that can only be read, one that has its
/// contents at home, or memory that no other process shares.
fn shared_backing(
    image: &mut Image,
    line: &Line,
    mapped: &mut Mapped<'_, '_>,
) -> Result<Backing, ImageError> {
    let pid = mapped.pid;
    let stays = |reason| ImageError::Stays { pid, reason };
    if line.flags.is_empty() || line.has(b"io") || line.has(b"pf") {
        return Err(stays(Reason::DeviceMemory(line.name.clone())));
    }
    if !shared_memory::is_anonymous(line)
        && let Ok(identity) = identify(line, mapped)
    {
        return Ok(Backing::File {
            file: intern(&mut image.files, identity),
            offset: line.offset,
        });
    }
    let number = match (mapped.surroundings.behind)(line) {
        Behind::Home(number) if line.has(b"mw") => number,
        Behind::Home(number) => number | READ_ONLY,
        Behind::Stays(why) => {
            return Err(stays(Reason::SharesFile(line.name.clone(), why.cause())));
        }
        Behind::Memory => match (mapped.surroundings.sharer)(line) {
            Some(other) => return Err(stays(Reason::SharesWith(other))),
            None if mapped.surroundings.group.is_some() => line.inode,
            None => return Ok(Backing::Anonymous),
        },
    };
    Ok(Backing::Shared {
        object: intern(&mut image.shared, number),
        offset: line.offset,
    })
}

fn identify(line: &Line, mapped: &mut Mapped<'_, '_>) -> Result<FileIdentity, Unidentified> {
    let key = |line: &Line| (line.name.clone(), line.device, line.inode);
    if let Some((last, identity)) = &mapped.last
        && key(last) == key(line)
    {
        return Ok(identity.clone());
    }
    let identity = (mapped.surroundings.identify)(line)?;
    mapped.last = Some((line.clone(), identity.clone()));
    Ok(identity)
}

/// Returns the index of `item` in `list`, to which it is added if it is new.
fn intern<T: PartialEq>(list: &mut Vec<T>, item: T) -> u32 {
    let known = list.iter().position(|known| *known == item);
    known.unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    }) as u32
}
