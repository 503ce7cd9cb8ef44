//! The file of a checkpoint.
//!
//! ```text
//! prefix:   magic, 8 bytes | version, u32 | machine, u32 | head_bytes, u64 | content_bytes, u64
//! contents: pages, files and pipes, content_bytes
//! head:     [`Checkpoint`], head_bytes
//! digest:   BLAKE3 of contents, head and prefix, 32 bytes
//! ```
//! Numbers are little-endian. The contents come first, so that they are written as they are read from
//! the processes. In version 1 the order is prefix, head, contents, in the file and in the digest.
//!
//! Restarting a checkpoint runs the code in it: the digest reveals damage, but does not prove who
//! wrote the file.

use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};

use blake3::Hasher;
use serde::de::DeserializeOwned;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::checkpoint::schema::{Checkpoint, Extent};
use crate::checkpoint::single_process;
use crate::postcopy::page_batch::is_zeros;
use crate::postcopy::source::Source;
use crate::schema::{Backing, Image, PAGE_BYTES, PageRun};

/// First bytes of every checkpoint.
pub const MAGIC: [u8; 8] = *b"\x89HmNode\n";
/// Version of the file's layout; a later one is refused.
pub const VERSION: u32 = 6;
/// Number of lists that each version from 3 on has added at the end of the head.
const ADDED_LISTS: [usize; VERSION as usize - 2] = [3, 3, 1, 2];
/// `EM_X86_64` of elf(5).
const MACHINE: u32 = 62;
/// Bytes of the prefix.
pub const PREFIX_BYTES: usize = size_of::<Prefix>();
const DIGEST_BYTES: usize = 32;
/// Most bytes of a head.
const HEAD_BYTES_MAX: usize = 256 << 20;
/// Bytes read or written at once.
const BUFFER_BYTES: usize = 1 << 20;

#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Prefix {
    magic: [u8; 8],
    version: U32,
    machine: U32,
    head_bytes: U64,
    content_bytes: U64,
}

/// Reason why a checkpoint is refused.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// Reading or writing failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is no checkpoint, or is damaged.
    #[error("{0}")]
    Refused(String),
}

fn damaged(how: impl std::fmt::Display) -> CheckpointError {
    CheckpointError::Refused(format!("it is damaged: {how}"))
}

/// Writes a checkpoint.
pub struct Writer<W: Write> {
    out: BufWriter<W>,
    hasher: Hasher,
    /// Offset of the next byte.
    offset: u64,
}

impl<W: Write + Seek> Writer<W> {
    /// Continues a file that has contents from [`PREFIX_BYTES`] up to `end` already, or none. Until
    /// [`Writer::finish`] it is no checkpoint.
    ///
    /// # Errors
    /// Those of `out`, as for all methods.
    pub fn after(mut out: W, end: u64) -> io::Result<Writer<W>>
    where
        W: Read,
    {
        let mut hasher = Hasher::new();
        out.seek(SeekFrom::Start(PREFIX_BYTES as u64))?;
        let bytes = end.saturating_sub(PREFIX_BYTES as u64);
        hasher.update_reader((&mut out).take(bytes))?;
        // The last contents may be incomplete: the rest becomes a hole.
        io::copy(&mut io::repeat(0).take(bytes - hasher.count()), &mut hasher)?;
        Ok(Writer {
            offset: out.seek(SeekFrom::Start(PREFIX_BYTES as u64 + bytes))?,
            out: BufWriter::with_capacity(BUFFER_BYTES, out),
            hasher,
        })
    }

    /// Appends contents.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<Extent> {
        self.hasher.update(bytes);
        self.out.write_all(bytes)?;
        let extent = Extent {
            offset: self.offset,
            bytes: bytes.len() as u64,
        };
        self.offset += extent.bytes;
        Ok(extent)
    }

    /// Has all that is appended so far reach the file.
    pub fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// Appends the pages of `image`, from its stopped process. Pages of zeros are taken out of the image
    /// where fresh memory is zeros as well.
    pub fn append_pages(&mut self, image: &mut Image) -> io::Result<Extent> {
        let all = std::mem::take(&mut image.pages);
        let each = |run: &PageRun| (run.start..run.end()).step_by(PAGE_BYTES as usize);
        let mut addresses = all.iter().flat_map(each);
        let (mut source, mut buffer) = (Source::new(image.pid, &all), Vec::new());
        let offset = self.offset;
        while source.contents(&mut buffer)? {
            let mut kept = 0;
            let starts = (0..buffer.len()).step_by(PAGE_BYTES as usize);
            for (start, address) in starts.zip(&mut addresses) {
                let page = start..start + PAGE_BYTES as usize;
                if add_page(image, address, &buffer[page.clone()]) {
                    buffer.copy_within(page, kept);
                    kept += PAGE_BYTES as usize;
                }
            }
            self.append(&buffer[..kept])?;
            buffer.clear();
        }
        let bytes = self.offset - offset;
        Ok(Extent { offset, bytes })
    }

    /// Completes the file.
    ///
    /// # Errors
    /// Also if a restart would refuse the checkpoint: it must not replace a good one.
    pub fn finish(mut self, checkpoint: &Checkpoint) -> Result<(), CheckpointError> {
        let unusable = |why| CheckpointError::Refused(format!("it could not be restarted: {why}"));
        let mut head = Vec::new();
        encoding::encode(checkpoint, &mut head).map_err(unusable)?;
        let contents = PREFIX_BYTES as u64..self.offset;
        let checked = decode::<Checkpoint>(&head).and_then(|read| read.check(&contents));
        checked.map_err(unusable)?;
        let prefix: [u8; PREFIX_BYTES] = zerocopy::transmute!(Prefix {
            magic: MAGIC,
            version: VERSION.into(),
            machine: MACHINE.into(),
            head_bytes: U64::new(head.len() as u64),
            content_bytes: U64::new(contents.end - contents.start),
        });
        self.append(&head)?;
        let digest = self.hasher.update(&prefix).finalize();
        self.out.write_all(digest.as_bytes())?;
        self.out.seek(SeekFrom::Start(0))?;
        self.out.write_all(&prefix)?;
        Ok(self.out.flush()?)
    }
}

/// Adds the page at `address` to the runs of `image`, unless a fresh mapping has the same `content`.
/// Returns whether it was added.
fn add_page(image: &mut Image, address: u64, content: &[u8]) -> bool {
    let index = image.mappings.partition_point(|m| m.end <= address);
    let mapping = &image.mappings[index];
    if !matches!(mapping.backing, Backing::File { .. }) && is_zeros(content) {
        return false;
    }
    match image.pages.last_mut() {
        Some(run) if run.end() == address && address != mapping.start => run.count += 1,
        _ => image.pages.push(PageRun {
            start: address,
            count: 1,
        }),
    }
    true
}

impl Checkpoint {
    /// Reads and checks a file of `file_bytes`. The contents are verified, and stay in the file.
    ///
    /// # Errors
    /// The file was not written by this program, or is damaged; the reason, for the user.
    pub fn read(file: &mut impl Read, file_bytes: u64) -> Result<Checkpoint, CheckpointError> {
        let frame = (PREFIX_BYTES + DIGEST_BYTES) as u64;
        if file_bytes < frame {
            return Err(CheckpointError::Refused(
                "it is not a checkpoint: too short".into(),
            ));
        }
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut prefix = [0; PREFIX_BYTES];
        file.read_exact(&mut prefix)?;
        let (version, head_bytes, content_bytes) = parse(&prefix)?;
        let wanted = (frame + head_bytes).saturating_add(content_bytes);
        if wanted != file_bytes {
            return Err(damaged(format!(
                "{file_bytes} bytes, its head says {wanted}"
            )));
        }
        let (mut hasher, mut head) = (Hasher::new(), vec![0; head_bytes as usize]);
        let mut offset = PREFIX_BYTES as u64;
        if version == single_process::VERSION {
            file.read_exact(&mut head)?;
            hasher.update(&prefix).update(&head);
            hasher.update_reader((&mut file).take(content_bytes))?;
            offset += head_bytes;
        } else {
            hasher.update_reader((&mut file).take(content_bytes))?;
            file.read_exact(&mut head)?;
            hasher.update(&head).update(&prefix);
        }
        let mut digest = [0; DIGEST_BYTES];
        file.read_exact(&mut digest)?;
        if *hasher.finalize().as_bytes() != digest {
            return Err(damaged("its content has another digest"));
        }
        let bytes = content_bytes;
        let checkpoint = match version {
            single_process::VERSION => decode::<single_process::Head>(&head)
                .map(|old| old.convert(Extent { offset, bytes })),
            _ => {
                // An empty list is one byte.
                let lacking: usize = ADDED_LISTS[version as usize - 2..].iter().sum();
                head.resize(head.len() + lacking, 0);
                decode(&head)
            }
        };
        let checkpoint = checkpoint.map_err(damaged)?;
        checkpoint
            .check(&(offset..offset + bytes))
            .map_err(damaged)?;
        Ok(checkpoint)
    }
}

fn decode<T: DeserializeOwned>(head: &[u8]) -> Result<T, String> {
    encoding::decode_all::<T, HEAD_BYTES_MAX>(head)
}

/// Reads the version, and the lengths of head and contents.
fn parse(prefix: &[u8; PREFIX_BYTES]) -> Result<(u32, u64, u64), CheckpointError> {
    let refuse = |why: String| Err(CheckpointError::Refused(why));
    let prefix: Prefix = zerocopy::transmute!(*prefix);
    let (version, machine) = (prefix.version.get(), prefix.machine.get());
    let head_bytes = prefix.head_bytes.get();
    if prefix.magic != MAGIC {
        return refuse("it is not a checkpoint: its first bytes are wrong".into());
    }
    if !(single_process::VERSION..=VERSION).contains(&version) {
        return refuse(format!(
            "it is of version {version}, this program has {VERSION}"
        ));
    }
    if machine != MACHINE {
        return refuse(format!(
            "it is of machine {machine}, this is x86-64 ({MACHINE})"
        ));
    }
    if head_bytes > HEAD_BYTES_MAX as u64 {
        return Err(damaged(format!("{head_bytes} bytes of head")));
    }
    Ok((version, head_bytes, prefix.content_bytes.get()))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;

    use super::*;
    use crate::checkpoint::schema::{
        Descriptor, Fingerprint, Kin, OpenFile, Pipe, Process, RegularFile, Role, Socket, Target,
        Zombie,
    };
    use crate::schema::tests::image;

    /// A process with a page, a pipe, a deleted file and a zombie, as `change` leaves it.
    fn written(change: impl FnOnce(&mut Checkpoint)) -> Result<Vec<u8>, CheckpointError> {
        let mut bytes = Cursor::new(Vec::new());
        let mut writer = Writer::after(&mut bytes, 0)?;
        let kin = |pid, parent| Kin {
            pid,
            parent,
            group: None,
            session: None,
            exit_signal: 17,
        };
        let descriptor = |open: u32| Descriptor {
            number: open as i32,
            close_on_exec: false,
            open,
            locks: Vec::new(),
            watches: Vec::new(),
        };
        let open = |target| OpenFile {
            target,
            flags: 0,
            position: 0,
        };
        let process = Process {
            kin: kin(7, None),
            program: "/bin/true".into(),
            auxiliary: vec![[6, 4096]],
            directory: b"/tmp".to_vec(),
            umask: 0o22,
            personality: 0,
            no_new_privileges: false,
            limits: Vec::new(),
            timers: Default::default(),
            children_spent: Default::default(),
            names: vec![b"test".to_vec()],
            descriptors: vec![descriptor(0), descriptor(1)],
            image: image(&[(0x10_0000, 1)]),
            pages: writer.append(&[1; PAGE_BYTES as usize])?,
        };
        let mut checkpoint = Checkpoint {
            features: vec!["avx2".into()],
            kernel: "6".into(),
            vdso: vec![3; 10],
            monotonic_ns: 7,
            boottime_ns: 8,
            processes: vec![process],
            zombies: vec![Zombie {
                kin: kin(8, Some(7)),
                status: 0,
            }],
            open: vec![open(Target::Pipe(0)), open(Target::File(0))],
            files: vec![RegularFile {
                path: b"/tmp/gone".to_vec(),
                bytes: 10,
                mode: 0o600,
                role: Role::Deleted,
                fingerprint: Fingerprint::None,
                copy: Some(vec![(2, writer.append(b"file")?)]),
            }],
            pipes: vec![Pipe {
                path: None,
                capacity: 4096,
                content: writer.append(b"pipe")?,
            }],
            ..Checkpoint::default()
        };
        change(&mut checkpoint);
        writer.finish(&checkpoint)?;
        Ok(bytes.into_inner())
    }

    fn read(bytes: &[u8]) -> Result<Checkpoint, CheckpointError> {
        Checkpoint::read(&mut &bytes[..], bytes.len() as u64)
    }

    /// Completes a file as an attacker can: with the right digest.
    fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
        let body = bytes.len() - DIGEST_BYTES;
        let (prefix, rest) = bytes[..body].split_at(PREFIX_BYTES);
        let digest = Hasher::new().update(rest).update(prefix).finalize();
        bytes[body..].copy_from_slice(digest.as_bytes());
        bytes
    }

    #[test]
    fn what_is_written_is_read() {
        let bytes = written(|_| {}).unwrap();
        assert_eq!(sealed(bytes.clone()), bytes);
        let found = read(&bytes).unwrap();
        assert_eq!(found.pipes[0].content.of(&bytes), b"pipe");
        assert_eq!(
            found.files[0].copy.as_ref().unwrap()[0].1.of(&bytes),
            b"file"
        );
        assert_eq!(found.processes[0].pages.of(&bytes), [1; 4096]);
        assert_eq!(Vec::from_iter(found.ids()), [7, 8]);
    }

    #[test]
    fn what_a_restart_could_not_follow_is_refused() {
        let changes: [fn(&mut Checkpoint); 17] = [
            |saved| saved.seals = vec![(1, 0)],
            |saved| saved.processes.clear(),
            |saved| saved.zombies[0].kin.pid = 7,
            |saved| saved.zombies[0].kin.parent = Some(9),
            |saved| saved.processes[0].kin.parent = Some(7),
            |saved| saved.processes[0].pages.offset = u64::MAX,
            |saved| saved.processes[0].descriptors.reverse(),
            |saved| saved.processes[0].descriptors[0].open = 2,
            |saved| saved.processes[0].image.shared = vec![crate::schema::segment_number(0, 0)],
            |saved| saved.open[0].target = Target::Device(b"/dev/sda".to_vec()),
            |saved| saved.open[0].target = Target::Process(9),
            |saved| saved.open[0].target = Target::Proc(b"/etc/passwd".to_vec()),
            |saved| {
                saved.open[0].target = Target::Connection {
                    index: 0,
                    is_second: false,
                }
            },
            |saved| {
                let unread = Extent {
                    offset: 0,
                    bytes: 1,
                };
                saved.connections = vec![
                    [Socket {
                        unread,
                        ..Socket::default()
                    }; 2],
                ];
            },
            |saved| saved.files[0].bytes = 5,
            |saved| saved.files[0].copy = None,
            |saved| saved.pipes[0].capacity = 3,
        ];
        for (index, change) in changes.into_iter().enumerate() {
            assert!(written(change).is_err(), "change {index}");
        }
    }

    proptest! {
        #[test]
        fn no_sealed_damage_makes_reading_panic(back in 1..1000usize, value in any::<u8>()) {
            let mut bytes = written(|_| {}).unwrap();
            let at = bytes.len() - DIGEST_BYTES - back;
            bytes[at] = value;
            // Some damage makes another valid checkpoint.
            let _ = read(&sealed(bytes));
        }

        #[test]
        fn any_damage_is_seen(at in any::<prop::sample::Index>(), bit in 0..8u32) {
            let mut bytes = written(|_| {}).unwrap();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(read(&bytes).is_err());
        }
    }

    #[test]
    fn every_cut_is_seen() {
        let bytes = written(|_| {}).unwrap();
        for length in 0..bytes.len() {
            assert!(read(&bytes[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn only_zeros_of_memory_are_left_out() {
        let mut saved = image(&[]);
        let added = |image: &mut Image, page: u64, fill: u8| {
            add_page(image, 0x10_0000 + page * PAGE_BYTES, &[fill; 4096])
        };
        saved.mappings[1].backing = Backing::File { file: 0, offset: 0 };
        for (page, fill) in [(0, 0), (1, 1), (2, 2), (3, 0), (7, 4), (8, 0)] {
            assert_eq!(added(&mut saved, page, fill), fill != 0 || page == 8);
        }
        // A run ends with its mapping.
        let runs = [(0x10_1000, 2), (0x10_7000, 1), (0x10_8000, 1)];
        assert_eq!(
            saved.pages,
            runs.map(|(start, count)| PageRun { start, count })
        );
    }
}
