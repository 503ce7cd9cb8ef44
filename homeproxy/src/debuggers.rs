//! Programs that can trace others, as debuggers and strace do, or that make a process which traces
//! them: LeakSanitizer, which AddressSanitizer includes. Also programs with libuv, and those that ask what their
//! children have used.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Mutex;

use image::capture::maps;
use memchr::memmem;
use object::read::elf::{ElfFile64, ElfSymbol64};
use object::{Endianness, Object, ObjectSection, ObjectSymbol, ReadCache};
use sys::thread::lock;

use crate::process::new_program;

/// Largest executable that is checked: its symbols are read into memory.
const EXECUTABLE_BYTES_MAX: u64 = 256 << 20;
/// Most executables that are remembered; beyond that all are forgotten.
const KNOWN_MAX: usize = 256;
/// The functions that can return what children have used.
const USAGE_FUNCTIONS: [&str; 5] = ["getrusage", "syscall", "times", "wait3", "wait4"];
/// The runtime libraries of C and C++, which call none of those unasked.
const RUNTIME_LIBRARIES: [&str; 8] = [
    "ld-linux-x86-64",
    "libc",
    "libdl",
    "libgcc_s",
    "libm",
    "libpthread",
    "librt",
    "libstdc++",
];

/// Identity of a file's content: device, inode, size, and time of the last change.
type Identity = (u64, u64, u64, (i64, i64));

/// Functions of interest that an executable imports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Imports {
    /// ptrace(3).
    pub(crate) ptrace: bool,
    /// LeakSanitizer.
    pub(crate) leak_check: bool,
    /// getrusage(2) or times(2).
    usage: bool,
    /// It reaps by waitpid(3), and has no function by which it could ask for a child's usage.
    only_reaps: bool,
    /// The event loop of libuv, directly or by Node's library. A static Node shows that only by its name.
    pub(crate) libuv: bool,
}

/// Executables that a job has run, and what they import. A check takes long, and processes wait for
/// it.
#[derive(Debug, Default)]
pub(crate) struct Known(Mutex<HashMap<Identity, Imports>>);

impl Known {
    /// Returns whether the program that process `pid` executes can trace others: it imports
    /// ptrace(3). Misses programs that make the system call without a library, and those that
    /// cannot be read.
    pub(crate) fn can_trace(&self, pid: i32) -> bool {
        self.imports(pid).ptrace
    }

    /// Returns whether the program that process `pid` executes has LeakSanitizer, which is on unless
    /// its environment says otherwise.
    pub(crate) fn checks_leaks(&self, pid: i32) -> bool {
        self.has_sanitizer(pid) && {
            let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            memmem::find(&environment, b"detect_leaks=0").is_none()
        }
    }

    /// Returns whether that program has LeakSanitizer or AddressSanitizer.
    pub(crate) fn has_sanitizer(&self, pid: i32) -> bool {
        self.imports(pid).leak_check
    }

    /// Returns whether that program may ask what its children have used, if it has been read.
    pub(crate) fn asks_usage(&self, pid: i32) -> bool {
        let known = self.remembered(new_program::executable(pid).as_ref());
        known.is_none_or(|imports| imports.usage)
    }

    /// Returns whether that program is known to have no function for asking, and no library or plugin that could, as
    /// make and ninja have none.
    pub(crate) fn only_reaps(&self, pid: i32) -> bool {
        let Some(file) = new_program::executable(pid) else {
            return false;
        };
        let is_runtime = |line: &maps::Line| {
            let name = line
                .name
                .rsplit('/')
                .next()
                .and_then(|it| it.split_once(".so"));
            name.is_some_and(|(stem, _)| RUNTIME_LIBRARIES.contains(&stem))
        };
        let is_other_code = |line: &maps::Line| {
            line.prot & libc::PROT_EXEC != 0
                && ![0, file.ino()].contains(&line.inode)
                && !is_runtime(line)
        };
        self.remembered(Some(&file)).is_some_and(|it| it.only_reaps)
            && maps::read(pid).is_ok_and(|all| !all.iter().any(is_other_code))
    }

    /// Returns whether that program has libuv.
    pub(crate) fn has_libuv(&self, pid: i32) -> bool {
        self.imports(pid).libuv
    }

    /// Returns the imports of an executable `file`, unless it has to be read for them.
    pub(crate) fn remembered(&self, file: Option<&Metadata>) -> Option<Imports> {
        match file.and_then(identity) {
            Some(identity) => lock(&self.0).get(&identity).copied(),
            None => Some(Imports::default()),
        }
    }

    /// Returns the imports of the program of process `pid`, and remembers them.
    pub(crate) fn imports(&self, pid: i32) -> Imports {
        let read = || Some(self.look(File::open(format!("/proc/{pid}/exe")).ok()?));
        let known = self.remembered(new_program::executable(pid).as_ref());
        known.or_else(read).unwrap_or_default()
    }

    fn look(&self, file: File) -> Imports {
        let Some(identity) = file.metadata().ok().as_ref().and_then(identity) else {
            return Imports::default();
        };
        let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let mut imports = imports_of(file);
        imports.libuv |= path.is_ok_and(|path| path.ends_with("node"));
        let mut known = lock(&self.0);
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(identity, imports);
        imports
    }
}

/// Returns `None` for a file that is not checked.
fn identity(metadata: &Metadata) -> Option<Identity> {
    let changed = (metadata.ctime(), metadata.ctime_nsec());
    let is_checked = metadata.is_file() && metadata.len() <= EXECUTABLE_BYTES_MAX;
    is_checked.then_some((metadata.dev(), metadata.ino(), metadata.len(), changed))
}

fn imports_of(file: File) -> Imports {
    let content = ReadCache::new(file);
    let Ok(elf) = ElfFile64::<Endianness, _>::parse(&content) else {
        return Imports::default();
    };
    // Search for the bytes first: most programs lack them, and that takes little time. The end of a
    // longer name may match, too.
    let names = elf.section_by_name_bytes(b".dynstr");
    let names = names
        .and_then(|section| section.data().ok())
        .unwrap_or_default();
    let has = |name: &[u8]| memmem::find(names, name).is_some();
    let imports = |function: &str| {
        let is_it =
            |symbol: ElfSymbol64<_, _>| symbol.is_undefined() && symbol.name() == Ok(function);
        has(format!("{function}\0").as_bytes()) && elf.dynamic_symbols().any(is_it)
    };
    Imports {
        ptrace: imports("ptrace"),
        only_reaps: imports("waitpid") && !USAGE_FUNCTIONS.into_iter().any(imports),
        // Libraries of gcc, and a function that clang puts into the program.
        leak_check: [&b"libasan.so"[..], b"liblsan.so", b"__lsan_do_leak_check\0"]
            .into_iter()
            .any(has),
        usage: has(b"getrusage\0") || has(b"\0times\0"),
        libuv: [&b"uv_loop_init\0"[..], b"libuv.so", b"libnode.so"]
            .into_iter()
            .any(has),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek, Write};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_program_that_imports_it_can_trace_and_a_shell_cannot() -> std::io::Result<()> {
        let known = Known::default();
        // This program must import ptrace(3) itself. There is no process 0.
        assert!(sys::ptrace::registers(0).is_err());
        let file = std::fs::metadata("/proc/self/exe")?;
        assert_eq!(known.remembered(Some(&file)), None);
        let own = known.look(File::open("/proc/self/exe")?);
        assert!(own.ptrace && !own.leak_check);
        assert_eq!(known.remembered(Some(&file)), Some(own));
        let shell = Imports {
            usage: true,
            ..Imports::default()
        };
        assert_eq!(known.look(File::open("/bin/sh")?), shell);
        assert_eq!(lock(&known.0).len(), 2);
        Ok(())
    }

    /// Runs `cat` below a `parent` with this library `preloaded`, and returns whether that parent only reaps.
    fn only_reaps(parent: &[&str], preloaded: &str) -> std::io::Result<bool> {
        let mut child = Command::new(parent[0])
            .args(&parent[1..])
            .env("LD_PRELOAD", preloaded)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (known, pid) = (Known::default(), child.id().cast_signed());
        // The echo shows that the loader is done.
        child.stdin.as_mut().unwrap().write_all(b"x")?;
        child.stdout.as_mut().unwrap().read_exact(&mut [0])?;
        known.imports(pid);
        let only_reaps = known.only_reaps(pid);
        child.wait().map(|_| only_reaps)
    }

    #[test]
    fn a_program_only_reaps_if_it_has_no_way_to_ask_for_usage() -> std::io::Result<()> {
        let xargs = ["xargs", "-a", "/dev/null", "cat"];
        assert!(only_reaps(&xargs, "")?);
        assert!(!only_reaps(&xargs, "libresolv.so.2")?);
        // These import times(3); have another library; and do not reap by the C library.
        let find = ["find", "/dev/null", "-exec", "cat", ";"];
        for other in [&["perl", "-e", "system 'cat'"][..], &find, &["cat"]] {
            assert!(!only_reaps(other, "")?, "{other:?}");
        }
        Ok(())
    }

    #[test]
    fn nonsense_is_no_program() -> std::io::Result<()> {
        let known = Known::default();
        let mut file = tempfile::tempfile()?;
        assert_eq!(known.look(file.try_clone()?), Imports::default());
        std::io::copy(&mut File::open("/proc/self/exe")?, &mut file)?;
        // Any part of an executable may be damaged.
        for at in (0..4096).step_by(7) {
            file.seek(std::io::SeekFrom::Start(at))?;
            file.write_all(&[0xff; 7])?;
            imports_of(file.try_clone()?);
        }
        file.set_len(EXECUTABLE_BYTES_MAX + 1)?;
        assert_eq!(known.look(file), Imports::default());
        Ok(())
    }
}
