//! The vDSO: code of the kernel in each process, with which programs read clocks.
//!
//! A program has looked up the functions of the vDSO at home, so their addresses must stay valid. A
//! host with the same kernel maps its own vDSO there. Otherwise a copy of home's vDSO is mapped
//! there, whose functions jump to those of the host's vDSO elsewhere:
//!
//! ```text
//!   home's data       zeros: functions that are not redirected make a system call instead
//!   home's vDSO       a copy, except the first instructions of functions that the host has too
//!   ...
//!   host's data
//!   host's vDSO
//! ```
//!
//! Only home and the hosts see this: images describe mappings as they are at home.

mod unwind;

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;

use object::read::elf::ElfFile64;
use object::{LittleEndian, Object, ObjectSymbol};
use sys::ptrace::{self, Registers};
use sys::{memfd, vm};

use crate::ImageError;
use crate::capture::maps::{self, Line};
use crate::interrupted_calls::memory_of;
use crate::proc_files::auxiliary_value;
use crate::process_state::mapped_files::{Digests, FileIdentity, LocalFiles};
use crate::process_state::step_out::{Stepped, step_out};
use crate::schema::{Backing, Image, Lock, Mapping, PAGE_BYTES};

/// Names in maps at home, and names of the files that replace them on a host.
const VDSO: &str = "[vdso]";
const VVAR: &str = "[vvar]";
const COPY: &str = "/memfd:homenode-vdso (deleted)";
/// Possible places for the host's own vDSO: beside windows, where programs usually have no memory.
const PLACES: [u64; 3] = [0x5_0000_0000, 0x7_0000_0000, 0x2000_0000_0000];
/// Most bytes of a vDSO, or of its data.
const BYTES_MAX: u64 = 64 * PAGE_BYTES;
/// Length of the code that replaces the start of a function: `mov r11, address; jmp r11`. No caller
/// relies on r11.
const JUMP_BYTES: usize = 13;
/// This function keeps its state in memory of the program, in a format of its own kernel. Not
/// redirected, it makes a system call.
const NOT_REDIRECTED: &str = "__vdso_getrandom";

/// Code that replaces the start of clock_gettime: `xor eax, eax; mov al, 228; syscall; ret`, which no compiler emits.
/// Functions are aligned to more than its length.
const CLOCK_CALL: [u8; 7] = [0x31, 0xc0, 0xb0, 0xe4, 0x0f, 0x05, 0xc3];

/// The vDSO of this kernel.
#[derive(Debug, Clone)]
pub struct Vdso {
    /// Code.
    pub code: Vec<u8>,
    /// Length of the data, which lies before the code.
    data_bytes: u64,
}

impl Vdso {
    /// Copies the vDSO from the memory of this process.
    ///
    /// # Errors
    /// This kernel has none.
    pub fn own() -> io::Result<Vdso> {
        let pid = std::process::id() as i32;
        let lines = maps::read(pid)?;
        let none = || io::Error::other("this kernel has no vDSO");
        let code = lines
            .iter()
            .find(|line| line.name == VDSO)
            .ok_or_else(none)?;
        let data = lines.iter().find(|line| line.name.starts_with("[vvar"));
        let mut bytes = vec![0; (code.end - code.start) as usize];
        vm::read(pid, code.start, &mut bytes)?;
        Ok(Vdso {
            code: bytes,
            data_bytes: data.map_or(0, |data| code.start.saturating_sub(data.start)),
        })
    }

    /// Gives this vDSO for good to an image that was captured with the vDSO `former`, at `place`, which is free.
    /// The former one and its data become ordinary memory. Returns the address of that code, and what to write
    /// there; `None`: the image has no vDSO.
    pub(crate) fn replace(
        &self,
        former: &[u8],
        image: &mut Image,
        place: u64,
    ) -> Option<(u64, Vec<u8>)> {
        let old = image
            .mappings
            .iter()
            .find(|m| m.backing == Backing::Vdso)?
            .clone();
        let is_special = |m: &&mut Mapping| matches!(m.backing, Backing::Vdso | Backing::Vvar);
        for m in image.mappings.iter_mut().filter(is_special) {
            m.backing = Backing::Anonymous;
        }
        let start = place + self.data_bytes;
        let parts = [
            (place, start, Backing::Vvar),
            (start, start + self.code.len() as u64, Backing::Vdso),
        ];
        let own = parts.map(|(start, end, backing)| Mapping {
            start,
            end,
            backing,
            ..old.clone()
        });
        let index = image.mappings.partition_point(|m| m.start < place);
        image.mappings.splice(index..index, own);
        let mut code = redirected(former, &self.code, start);
        code.truncate((old.end - old.start) as usize);
        Some((old.start, code))
    }
}

/// Home's vDSO, on a host with another one.
pub struct HomeVdso {
    own: Vdso,
    data: (FileIdentity, Arc<File>),
    /// Code for each of [`PLACES`].
    code: Vec<(FileIdentity, Arc<File>)>,
}

impl HomeVdso {
    /// Prepares home's vDSO. `None`: this kernel has the same one. The replacement files are added
    /// to `files`.
    ///
    /// # Errors
    /// The kernel has refused to create a file.
    pub fn new(home: &[u8], files: &LocalFiles, is_other: bool) -> io::Result<Option<HomeVdso>> {
        let own = Vdso::own()?;
        if own.code == home && !is_other || home.is_empty() {
            return Ok(None);
        }
        let file = |name: &str, content: &[u8]| {
            let mut file = memfd::create(c"homenode-vdso")?;
            file.write_all(content)?;
            let (digest, bytes) = Digests::default().of(&file)?;
            let identity = FileIdentity {
                digest,
                bytes,
                path: name.to_owned(),
                device: (0, 0),
                inode: 0,
            };
            let file = files.adopt(&identity, file)?;
            io::Result::Ok((identity, file))
        };
        let code = PLACES.map(|place| {
            let code = redirected(home, &own.code, place + own.data_bytes);
            file(VDSO, &code)
        });
        Ok(Some(HomeVdso {
            data: file(VVAR, &vec![0; BYTES_MAX as usize])?,
            code: code.into_iter().collect::<io::Result<_>>()?,
            own,
        }))
    }

    /// Changes the mappings of an image to those of this host. `files` are those of the image.
    ///
    /// # Errors
    /// [`ImageError::Stays`]: the address space has no room.
    pub fn put_in(&self, image: &mut Image, files: &mut Vec<Arc<File>>) -> Result<(), ImageError> {
        let is_special = |m: &Mapping| matches!(m.backing, Backing::Vdso | Backing::Vvar);
        if !image.mappings.iter().any(is_special) {
            return Ok(());
        }
        let bytes = self.own.data_bytes + self.own.code.len() as u64;
        let is_free = |place: &u64| {
            let mut others = image.mappings.iter();
            others.all(|m| m.end <= *place || place + bytes <= m.start)
        };
        let place = (0..PLACES.len()).find(|index| is_free(&PLACES[*index]));
        let place = place.ok_or(ImageError::Stays {
            pid: image.pid,
            reason: reasons::Reason::NoRoomForVdso,
        })?;
        let first = image.files.len() as u32;
        for (identity, file) in [&self.data, &self.code[place]] {
            image.files.push(identity.clone());
            files.push(Arc::clone(file));
        }
        let mut data_offset = 0;
        for m in image.mappings.iter_mut().filter(|m| is_special(m)) {
            let (file, offset) = match m.backing {
                Backing::Vvar => (first, data_offset),
                _ => (first + 1, 0),
            };
            if m.backing == Backing::Vvar {
                data_offset += m.end - m.start;
            }
            m.backing = Backing::File { file, offset };
        }
        let at = PLACES[place];
        let own = Mapping {
            start: at,
            end: at + bytes,
            prot: libc::PROT_READ | libc::PROT_EXEC,
            grows_down: false,
            shared: false,
            advice: Vec::new(),
            policy: None,
            lock: Lock::default(),
            key: 0,
            counts_whole: false,
            backing: Backing::Vdso,
        };
        let index = image.mappings.partition_point(|m| m.start < at);
        image.mappings.insert(index, own);
        Ok(())
    }
}

/// The reverse of [`HomeVdso::put_in`], for an image captured on this host.
pub fn as_at_home(image: &mut Image) {
    let of = |backing, files: &[FileIdentity]| match backing {
        Backing::File { file, .. } => match files.get(file as usize).map(|file| file.path.as_str())
        {
            Some(VDSO) => Some(Backing::Vdso),
            Some(VVAR) => Some(Backing::Vvar),
            _ => None,
        },
        _ => None,
    };
    let files = &image.files;
    if !image
        .mappings
        .iter()
        .any(|m| of(m.backing, files).is_some())
    {
        return;
    }
    image
        .mappings
        .retain(|m| !matches!(m.backing, Backing::Vdso | Backing::Vvar));
    for m in &mut image.mappings {
        if let Some(backing) = of(m.backing, files) {
            m.backing = backing;
        }
    }
    let is_real = |file: &FileIdentity| ![VDSO, VVAR].contains(&file.path.as_str());
    let is_real: Vec<bool> = files.iter().map(is_real).collect();
    for m in &mut image.mappings {
        if let Backing::File { file, .. } = &mut m.backing {
            let before = &is_real[..*file as usize];
            *file = before.iter().filter(|is_real| **is_real).count() as u32;
        }
    }
    let mut is_real = is_real.into_iter();
    image.files.retain(|_| is_real.next().unwrap_or(true));
}

/// Returns home's vDSO with functions that jump to those of `own`, which lies at `address`.
fn redirected(home: &[u8], own: &[u8], address: u64) -> Vec<u8> {
    let mut code = home.to_vec();
    let here = functions(own);
    for function in functions(home) {
        let same = here.iter().find(|own| own.name == function.name);
        if let Some(same) = same
            && function.name != NOT_REDIRECTED
            && function.bytes >= JUMP_BYTES
            && let Some(place) =
                code.get_mut(function.offset..function.offset.saturating_add(JUMP_BYTES))
        {
            place[..2].copy_from_slice(&[0x49, 0xbb]);
            place[2..10].copy_from_slice(&(address + same.offset as u64).to_le_bytes());
            place[10..].copy_from_slice(&[0x41, 0xff, 0xe3]);
        }
    }
    code
}

#[derive(Debug, PartialEq, Eq)]
struct Function<'a> {
    name: &'a str,
    offset: usize,
    bytes: usize,
}

/// Reads the functions of a vDSO from its ELF image, elf(5). Their addresses count from its start.
/// Empty if the image, which comes from a peer, is malformed.
fn functions(elf: &[u8]) -> Vec<Function<'_>> {
    let Ok(file) = ElfFile64::<LittleEndian>::parse(elf) else {
        return Vec::new();
    };
    let functions = file.dynamic_symbols().filter_map(|symbol| {
        Some(Function {
            name: symbol
                .name()
                .ok()
                .filter(|name| name.starts_with("__vdso_"))?,
            offset: symbol.address() as usize,
            bytes: symbol.size() as usize,
        })
    });
    functions.collect()
}

/// Makes stopped process `pid` read its clocks by a system call, which its tracer sees.
///
/// # Errors
/// The process has ended, or its vDSO cannot be written.
pub fn call_for_clocks(pid: i32) -> io::Result<()> {
    let Some(mapped) = maps::read(pid)?.into_iter().find(|line| line.name == VDSO) else {
        return Ok(());
    };
    let own = Vdso::own()?;
    let clock = functions(&own.code)
        .into_iter()
        .find(|function| function.name == "__vdso_clock_gettime");
    clock.map_or(Ok(()), |clock| {
        ptrace::poke(pid, mapped.start + clock.offset as u64, &CLOCK_CALL)
    })
}

/// Puts thread `tid` back to the start of [`CLOCK_CALL`], if it has not made that call yet, and returns whether it has
/// done so. The start of a function is valid in any vDSO, and single steps would hide the call from the tracer.
fn rewind_clock_call(tid: i32, is_inside: impl Fn(u64) -> bool) -> io::Result<bool> {
    let regs = ptrace::registers(tid)?;
    let is_start = |at: &u64| {
        let mut code = [0; CLOCK_CALL.len()];
        is_inside(*at) && memory_of(tid)(*at, &mut code) && code == CLOCK_CALL
    };
    let starts = [0, 2, 4].map(|done| regs.rip.wrapping_sub(done));
    match starts.into_iter().find(is_start) {
        Some(rip) => ptrace::set_registers(tid, &Registers { rip, ..regs }).map(|()| true),
        None => Ok(false),
    }
}

/// Lets stopped thread `tid` of process `pid`, whose mappings are `lines`, return from the vDSO:
/// where the process resumes the vDSO may be another one.
///
/// # Errors
/// The thread has ended.
pub(crate) fn leave(pid: i32, tid: i32, lines: &[Line]) -> Result<Stepped, ImageError> {
    let is_inside = |rip| {
        let is_vdso = |line: &&Line| line.name == VDSO || line.name == COPY;
        let mut parts = lines.iter().filter(is_vdso);
        parts.any(|line| line.start <= rip && rip < line.end)
    };
    let doing = "let a thread leave the vDSO";
    if rewind_clock_call(tid, is_inside).map_err(ImageError::step(doing, tid))? {
        return Ok(Stepped::default());
    }
    step_out(pid, tid, doing, is_inside, |regs| way_out(tid, lines, regs))
}

/// Returns where thread `tid` will return to from the vDSO of this kernel.
fn way_out(tid: i32, lines: &[Line], regs: &Registers) -> Option<u64> {
    let mapped = lines.iter().find(|line| line.name == VDSO)?;
    let (own, read) = (Vdso::own().ok()?.code, memory_of(tid));
    // A guest that has written into its vDSO might never return, while the tracer waits for it.
    let mut code = vec![0; own.len()];
    if !read(mapped.start, &mut code) || code != own {
        return None;
    }
    unwind::way_out(&code, mapped.start, regs, |at| {
        let mut word = [0; 8];
        read(at, &mut word).then(|| u64::from_ne_bytes(word))
    })
}

/// Where the program of an image has its vDSO; empty: it has none.
pub fn place(image: &Image) -> Range<u64> {
    let is_copy = |m: &&Mapping| match m.backing {
        Backing::File { file, .. } => {
            let file = image.files.get(file as usize);
            file.is_some_and(|file| file.path == VDSO)
        }
        _ => false,
    };
    let mut all = image.mappings.iter();
    let own = || image.mappings.iter().find(|m| m.backing == Backing::Vdso);
    let found = all.find(is_copy).or_else(own);
    found.map_or(0..0, |m| m.start..m.end)
}

/// Where process `pid`, which runs at home, has its vDSO, as [`place`] tells of an image.
pub fn place_at_home(pid: i32) -> Range<u64> {
    let start = auxiliary_value(pid, libc::AT_SYSINFO_EHDR);
    start.map_or(0..0, |start| start..start.saturating_add(BYTES_MAX))
}

/// Lets thread `tid` of process `pid`, which is about to receive `signal`, return from the vDSO first: the
/// process may move while a handler runs, and the vDSO be another one when that returns. Afterwards the
/// thread is about to receive the signal again. `place`: see [`place`].
///
/// # Errors
/// The thread has ended.
pub fn leave_before_signal(
    pid: i32,
    tid: i32,
    signal: i32,
    place: impl FnOnce() -> Range<u64>,
) -> io::Result<()> {
    /// Signals of faults. One that the vDSO itself has caused would only occur again.
    const FAULTS: [i32; 5] = [
        libc::SIGSEGV,
        libc::SIGBUS,
        libc::SIGILL,
        libc::SIGFPE,
        libc::SIGTRAP,
    ];
    if FAULTS.contains(&signal) {
        return Ok(());
    }
    /// Calls that functions of the vDSO make where they have no answer themselves.
    const CALLS: [i64; 6] = [
        libc::SYS_clock_gettime,
        libc::SYS_clock_getres,
        libc::SYS_gettimeofday,
        libc::SYS_time,
        libc::SYS_getcpu,
        libc::SYS_getrandom,
    ];
    let regs = ptrace::registers(tid)?;
    let (rip, call) = (regs.rip, regs.orig_rax as i64);
    if call >= 0 && !CALLS.contains(&call) {
        // Most signals end a wait.
        return Ok(());
    }
    // The host's own vDSO, to which the functions of home's lead.
    let is_in_own = |at: u64| (at..at + 2 * BYTES_MAX).contains(&rip);
    if !PLACES.into_iter().any(is_in_own) && !place().contains(&rip) {
        return Ok(());
    }
    let info = ptrace::signal_info(tid)?;
    match leave(pid, tid, &maps::read(tid)?) {
        Ok(Stepped { is_told, .. }) => {
            ptrace::set_signal_info(tid, &info)?;
            if is_told {
                ptrace::interrupt(tid)?;
            }
            Ok(())
        }
        Err(ImageError::Step { source, .. }) => Err(source),
        Err(error) => Err(io::Error::other(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::tests::image;

    #[test]
    fn functions_of_this_kernel_are_found_and_redirected() {
        let own = Vdso::own().unwrap();
        let all = functions(&own.code);
        let clock = all
            .iter()
            .find(|function| function.name == "__vdso_clock_gettime");
        let clock = clock.expect("a function that every kernel has");
        let code = redirected(&own.code, &own.code, 0x1234_0000);
        let jump = &code[clock.offset..clock.offset + JUMP_BYTES];
        let address = (0x1234_0000 + clock.offset as u64).to_le_bytes();
        assert_eq!(
            jump,
            [&[0x49, 0xbb][..], &address, &[0x41, 0xff, 0xe3]].concat()
        );
        assert_eq!(redirected(b"no ELF", &own.code, 0), b"no ELF");
        assert_eq!(functions(&own.code[..100]), []);
    }

    #[test]
    fn an_image_is_described_as_at_home_again() {
        let files = LocalFiles::default();
        let home = HomeVdso::new(b"another", &files, false).unwrap().unwrap();
        let mut there = image(&[]);
        there.mappings[0].backing = Backing::Vvar;
        there.mappings[1].backing = Backing::Vdso;
        there.mappings[2].backing = Backing::Anonymous;
        let before = format!("{there:?}");
        let mut open = Vec::new();
        home.put_in(&mut there, &mut open).unwrap();
        assert_eq!((there.files.len(), open.len()), (2, 2));
        assert_eq!(
            there.mappings[0].backing,
            Backing::File { file: 0, offset: 0 }
        );
        assert!(
            there
                .mappings
                .iter()
                .any(|m| m.start == PLACES[0] && m.backing == Backing::Vdso)
        );
        as_at_home(&mut there);
        assert_eq!(format!("{there:?}"), before);
    }
}
