//! The list of mappings, `/proc/PID/maps` and `/proc/PID/smaps`: proc_pid_maps(5).

use std::io;
use std::os::fd::BorrowedFd;

use sys::maps::SharedArea;
pub use sys::maps::{Line, parse_line};

use crate::proc_files::proc_string;
use crate::schema::FileIdentity;

/// Converts `text`, the maps or smaps of a body, to what it would be at home: `home_of` finds the
/// file at home for an inode and a name here.
pub fn at_home(text: &[u8], home_of: impl Fn(u64, &str) -> Option<FileIdentity>) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let parsed = str::from_utf8(line)
            .ok()
            .map(str::trim_end)
            .and_then(parse_line);
        let of_file = parsed.filter(|line| line.inode != 0);
        match of_file.and_then(|line| Some((home_of(line.inode, &line.name)?, line))) {
            Some((home, parsed)) => write_line(&mut out, &parsed, &home),
            None if line.starts_with(b"VmFlags:") => write_flags(&mut out, line),
            None => out.extend_from_slice(line),
        }
    }
    out
}

/// Leaves out the flag of memory whose pages may be missing: post-copy has set it, not the program.
fn write_flags(out: &mut Vec<u8>, line: &[u8]) {
    for word in line.split_inclusive(|byte| *byte == b' ') {
        if word != b"um " {
            out.extend_from_slice(word);
        }
    }
}

/// Writes a line in the kernel's format: the name starts at column 73.
fn write_line(out: &mut Vec<u8>, line: &Line, file: &FileIdentity) {
    let bit = |bit, letter| if line.prot & bit != 0 { letter } else { '-' };
    let shown = format!(
        "{:08x}-{:08x} {}{}{}{} {:08x} {:02x}:{:02x} {} ",
        line.start,
        line.end,
        bit(libc::PROT_READ, 'r'),
        bit(libc::PROT_WRITE, 'w'),
        bit(libc::PROT_EXEC, 'x'),
        if line.shared { 's' } else { 'p' },
        line.offset,
        file.device.0,
        file.device.1,
        file.inode,
    );
    out.extend_from_slice(format!("{shown:73}{}\n", file.path).as_bytes());
}

/// The text of the mappings of `pid`. Once its leader has exited, only its other threads show them: proc_pid_task(5).
pub fn text(pid: i32) -> io::Result<String> {
    let text = proc_string(pid, "maps")?;
    if !text.is_empty() {
        return Ok(text);
    }
    let threads = sys::process::threads(pid).into_iter();
    let mut texts = threads.filter_map(|tid| proc_string(tid, "maps").ok());
    Ok(texts.find(|text| !text.is_empty()).unwrap_or_default())
}

/// All mappings of `pid`, by address.
pub fn read(pid: i32) -> io::Result<Vec<Line>> {
    Ok(text(pid)?.lines().filter_map(parse_line).collect())
}

/// Whether process `pid` has the shared memory of `line` mapped too.
pub fn shares(pid: i32, line: &Line) -> bool {
    let same =
        |other: &Line| other.shared && (other.inode, other.device) == (line.inode, line.device);
    // Unreadable: the process has just ended.
    read(pid).is_ok_and(|lines| lines.iter().any(same))
}

/// All mappings of `pid`, by address, with their flags.
pub fn read_with_flags(pid: i32) -> io::Result<Vec<Line>> {
    let text = proc_string(pid, "smaps")?;
    let mut lines: Vec<Line> = Vec::new();
    for text in text.lines() {
        match (text.split_once(':'), lines.last_mut()) {
            (Some(("Swap", swapped)), Some(line)) => line.is_swapped = swapped.trim() != "0 kB",
            (Some(("ProtectionKey", key)), Some(line)) => {
                line.key = key.trim().parse().unwrap_or(0)
            }
            (Some(("VmFlags", flags)), Some(line)) => {
                let letters = |word: &str| <[u8; 2]>::try_from(word.as_bytes()).ok();
                line.flags
                    .extend(flags.split_whitespace().filter_map(letters));
            }
            _ => lines.extend(parse_line(text)),
        }
    }
    Ok(lines)
}

/// Returns the shared mappings of process `pid`, whose `/proc/PID/maps` is open as `file`.
///
/// # Errors
/// The process has ended.
pub fn shared_areas(pid: i32, file: BorrowedFd<'_>) -> io::Result<Vec<SharedArea>> {
    match sys::maps::shared_areas(file) {
        // Before Linux 6.11 only the text tells.
        Err(error) if error.raw_os_error() == Some(libc::ENOTTY) => {}
        areas => return areas,
    }
    let shared = read(pid)?
        .into_iter()
        .filter(|line| line.shared && line.inode != 0);
    let areas = shared.map(|line| SharedArea {
        start: line.start,
        end: line.end,
        offset: line.offset,
        inode: line.inode,
    });
    Ok(areas.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_line_with_spaces_in_its_path() {
        let line = parse_line("7f00-8f00 r-xp 00001000 fe:01 77   /a b (deleted)").expect("a line");
        assert_eq!((line.start, line.end, line.prot), (0x7f00, 0x8f00, 5));
        assert_eq!(
            (line.device, line.inode, line.offset),
            ((0xfe, 1), 77, 0x1000)
        );
        assert_eq!(line.name, "/a b (deleted)");
    }

    #[test]
    fn files_are_shown_as_they_are_at_home() {
        let own = std::fs::read("/proc/self/maps").expect("maps");
        let lines: Vec<Line> = String::from_utf8_lossy(&own)
            .lines()
            .filter_map(parse_line)
            .collect();
        let identity = |inode, name: &str, device| FileIdentity {
            digest: [0; 32],
            bytes: 0,
            path: name.to_owned(),
            device,
            inode,
        };
        let same = at_home(&own, |inode, name| {
            let line = lines.iter().find(|l| l.inode == inode && l.name == name)?;
            Some(identity(inode, name, line.device))
        });
        assert_eq!(
            String::from_utf8_lossy(&same),
            String::from_utf8_lossy(&own)
        );

        let flags = at_home(b"VmFlags: rd wr um ac \n", |_, _| None);
        assert_eq!(flags, b"VmFlags: rd wr ac \n");
        let here = "7f00-8f00 r-xp 00001000 00:01 77     /memfd:homenode-file (deleted)\n\
                    Rss:        4 kB\n8f00-9f00 rw-p 00000000 00:00 0 \n";
        let there = at_home(here.as_bytes(), |inode, name| {
            let found = inode == 77 && name.starts_with("/memfd:");
            found.then(|| identity(5, "/lib/a b.so", (8, 17)))
        });
        let wanted = "00007f00-00008f00 r-xp 00001000 08:11 5                                  \
                      /lib/a b.so\nRss:        4 kB\n8f00-9f00 rw-p 00000000 00:00 0 \n";
        let there = String::from_utf8_lossy(&there).into_owned();
        assert_eq!(
            there.split_whitespace().collect::<Vec<_>>(),
            wanted.split_whitespace().collect::<Vec<_>>()
        );
    }

    /// A host took a shared file for unmapped when a leader exited between the list of processes and this read.
    #[test]
    fn a_process_whose_leader_has_exited_has_its_mappings() -> io::Result<()> {
        let script = "import ctypes, os, threading
threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start()
ctypes.CDLL(None).pthread_exit(0)";
        let mut child = std::process::Command::new("/usr/bin/python3")
            .args(["-c", script])
            .stdin(std::process::Stdio::piped())
            .spawn()?;
        let pid = child.id().cast_signed();
        while !sys::process::has_lost_leader(pid) {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let lines = read(pid);
        child.wait()?;
        assert!(lines?.iter().any(|line| line.name.contains("python")));
        Ok(())
    }
}
