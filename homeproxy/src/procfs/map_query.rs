//! The command PROCMAP_QUERY of ioctl(2), which asks for one mapping of a process. It is answered from
//! the text of maps: the kernel here would search the memory of the deputy.

use std::fs::File;
use std::os::fd::AsFd;

use image::capture::maps::{self, Line};
use object::read::elf::ElfFile64;
use object::{Endianness, Object, ReadCache};
use protocol::messages::map_query::{Asked, BUILD_ID_BYTES_MAX, NAME_BYTES_MAX};
use sys::PAGE_BYTES;

// Bits of `query_flags`, PROCMAP_QUERY_*. The first four describe a mapping, too.
const READABLE: u64 = 1;
const WRITABLE: u64 = 2;
const EXECUTABLE: u64 = 4;
const SHARED: u64 = 8;
const OR_NEXT: u64 = 16;
const OF_FILE: u64 = 32;
const KNOWN: u64 = 63;

/// Whether the kernel here knows the command; `maps` is any such file.
pub(super) fn is_known(maps: &File) -> bool {
    let found = sys::maps::at(maps.as_fd(), 0);
    !found.is_err_and(|error| error.raw_os_error() == Some(libc::ENOTTY))
}

/// Answers a question about the process whose maps have this `text`.
///
/// # Errors
/// The errno of the call.
pub(super) fn answer(asked: &mut Asked, text: &[u8]) -> Result<(), i32> {
    let query = &mut asked.query;
    let flags = query.flags.get();
    if flags & !KNOWN != 0 {
        return Err(libc::EINVAL);
    }
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().filter_map(maps::parse_line);
    let mut lines = lines.filter(|line| line.name != "[vsyscall]");
    let line = find(&mut lines, query.address.get(), flags).ok_or(libc::ENOENT)?;
    query.start = line.start.into();
    query.end = line.end.into();
    query.found = kind(&line).into();
    query.page_bytes = PAGE_BYTES.into();
    if line.inode != 0 {
        query.offset = line.offset.into();
        query.inode = line.inode.into();
        query.device = [line.device.0.into(), line.device.1.into()];
    }
    let room = asked.build_id_bytes.get() as usize;
    if room != 0
        && line.inode != 0
        && let Some(id) = build_id(&line.name)
    {
        if id.len() > room {
            return Err(libc::ENAMETOOLONG);
        }
        asked.build_id[..id.len()].copy_from_slice(&id);
        query.build_id_bytes = (id.len() as u32).into();
    }
    let room = (asked.name_bytes.get() as usize).min(NAME_BYTES_MAX);
    if room != 0 && !line.name.is_empty() {
        let name = line.name.as_bytes();
        if name.len() >= room {
            return Err(libc::ENAMETOOLONG);
        }
        asked.name[..name.len()].copy_from_slice(name);
        query.name_bytes = (name.len() as u32 + 1).into();
    }
    Ok(())
}

/// Returns the mapping that the kernel would find.
fn find(lines: &mut dyn Iterator<Item = Line>, address: u64, flags: u64) -> Option<Line> {
    let wanted = flags & (READABLE | WRITABLE | EXECUTABLE | SHARED);
    let is_meant =
        |line: &Line| (flags & OF_FILE == 0 || line.inode != 0) && kind(line) & wanted == wanted;
    let mut lines = lines.filter(|line| line.end > address);
    match flags & OR_NEXT {
        0 => lines
            .next()
            .filter(|line| is_meant(line) && line.start <= address),
        _ => lines.find(is_meant),
    }
}

fn kind(line: &Line) -> u64 {
    let bit = |protection, bit| if line.prot & protection != 0 { bit } else { 0 };
    bit(libc::PROT_READ, READABLE)
        | bit(libc::PROT_WRITE, WRITABLE)
        | bit(libc::PROT_EXEC, EXECUTABLE)
        | if line.shared { SHARED } else { 0 }
}

fn build_id(path: &str) -> Option<Vec<u8>> {
    let file = image::process_state::mapped_files::open(path).ok()?;
    let content = ReadCache::new(file);
    let elf = ElfFile64::<Endianness, _>::parse(&content).ok()?;
    let id = elf.build_id().ok()??;
    (id.len() <= BUILD_ID_BYTES_MAX).then(|| id.to_vec())
}

#[cfg(test)]
mod tests {
    use protocol::messages::map_query::MapQuery;

    use super::*;

    const TEXT: &[u8] = b"\
        00010000-00011000 r--p 00002000 08:01 77 /bin/a program\n\
        00011000-00012000 rw-p 00000000 00:00 0 \n\
        00020000-00022000 rw-s 00000000 00:01 5 /memfd:x (deleted)\n\
        ffffffffff600000-ffffffffff601000 --xp 00000000 00:00 0 [vsyscall]\n";

    fn ask(address: u64, flags: u64) -> Result<Asked, i32> {
        let mut asked = Asked::new(&MapQuery {
            address: address.into(),
            flags: flags.into(),
            name_bytes: 20.into(),
            ..MapQuery::default()
        });
        answer(&mut asked, TEXT).map(|()| asked)
    }

    fn start(address: u64, flags: u64) -> Result<u64, i32> {
        ask(address, flags).map(|asked| asked.query.start.get())
    }

    #[test]
    fn mappings_are_found_as_by_the_kernel() {
        let found = ask(0x10fff, 0).expect("a mapping");
        assert_eq!(found.query.name_bytes.get(), 15);
        assert_eq!(&found.name[..15], b"/bin/a program\0");
        assert_eq!(found.query.offset.get(), 0x2000);
        assert_eq!(found.query.found.get(), READABLE);
        assert_eq!(start(0x12000, 0), Err(libc::ENOENT));
        assert_eq!(start(0x12000, OR_NEXT), Ok(0x20000));
        assert_eq!(start(0x10000, WRITABLE), Err(libc::ENOENT));
        assert_eq!(start(0x10000, WRITABLE | OR_NEXT), Ok(0x11000));
        assert_eq!(start(0x11000, OF_FILE | OR_NEXT), Ok(0x20000));
        assert_eq!(start(0x22000, OR_NEXT), Err(libc::ENOENT));
        assert_eq!(start(0x10000, 64), Err(libc::EINVAL));
    }

    #[test]
    fn a_name_without_room_is_too_long() {
        let mut asked = Asked::new(&MapQuery {
            address: 0x10000.into(),
            name_bytes: 14.into(),
            ..MapQuery::default()
        });
        assert_eq!(answer(&mut asked, TEXT), Err(libc::ENAMETOOLONG));
    }
}
