//! Calls that only look.

use zerocopy::FromBytes;

use crate::row::Arg;
use crate::table::row;
use crate::wire::CallHeader;

/// Calls that have no visible effect and never block, whatever their arguments.
const LOOKS: &[u32] = &[
    4,   // stat
    5,   // fstat
    6,   // lstat
    21,  // access
    79,  // getcwd
    89,  // readlink
    97,  // getrlimit
    99,  // sysinfo
    102, // getuid
    104, // getgid
    107, // geteuid
    108, // getegid
    262, // newfstatat
    267, // readlinkat
    269, // faccessat
    332, // statx
    439, // faccessat2
];
const FCNTL: u32 = 72;
/// F_GETFD and F_GETFL.
const FCNTL_LOOKS: [u64; 2] = [1, 3];
const IOCTL: u32 = 16;
/// The command by which isatty(3) asks.
pub const TCGETS: u32 = 0x5401;
/// open, close, openat.
const OPENS_OR_CLOSES: [u32; 3] = [2, 3, 257];
const OPENAT: u32 = 257;
const FACCESSAT2: u32 = 439;
/// Flags of openat(2) that say nothing of what a plain file is opened for but reading: O_NOCTTY, O_NONBLOCK,
/// O_LARGEFILE, O_CLOEXEC.
pub const ONLY_READS: u64 = 0o400 | 0o4000 | 0o100000 | 0o2000000;
/// F_OK of access(2).
const EXISTS: u64 = 0;
/// With the rights that count for opening a file.
const AT_EACCESS: u64 = 0x200;

/// Whether a call with these arguments has no visible effect and never blocks: it may be made
/// before the program asks for it, and its answer discarded.
pub fn only_looks(nr: u32, args: &[u64; 6]) -> bool {
    match nr {
        FCNTL => FCNTL_LOOKS.contains(&args[1]),
        // Only of the standard streams: to any other device the command may mean something else.
        IOCTL => args[0] <= 2 && args[1] == TCGETS.into(),
        _ => LOOKS.contains(&nr),
    }
}

/// Whether the result and the data of an encoded call that only looks may depend on descriptor `fd`, which is that of a
/// regular file with `inode`: the call names it, or any path leads to `/proc/self/fd/FD` or `fdinfo/FD`.
pub fn depends_on_descriptor(
    encoded: &[u8],
    (result, data): (i64, &[u8]),
    fd: i32,
    inode: Option<u64>,
) -> bool {
    const ENOENT: i64 = -2;
    const ENOTDIR: i64 = -20;
    const STAT_BYTES: usize = 144;
    let Ok((header, rest)) = CallHeader::ref_from_prefix(encoded) else {
        return true;
    };
    let Some(row) = row(header.nr.get()) else {
        return true;
    };
    if row.arg(0) == Arg::Fd && header.args[0].get() as i32 == fd || result == ENOTDIR {
        return true;
    }
    if result == ENOENT || !row.args.contains(&Arg::Path) {
        return false;
    }
    match (row.name, data.as_chunks::<8>().0) {
        // These do not follow a link at the end, so the path itself ends with the number.
        ("readlink" | "readlinkat", _) => {
            let name = format!("{fd}\0");
            rest.windows(name.len()).any(|part| part == name.as_bytes())
        }
        ("stat" | "lstat" | "newfstatat", words @ [device, found, ..])
            if data.len() == STAT_BYTES =>
        {
            let is_directory = u64::from_le_bytes(words[3]) & 0o170000 == 0o040000;
            // Procfs has no blocks and no major number.
            let may_be_procfs = words[8] == [0; 8] && u64::from_le_bytes(*device) & 0xfff00 == 0;
            may_be_procfs || !is_directory && inode.is_none_or(|own| own.to_le_bytes() == *found)
        }
        _ => true,
    }
}

/// Whether calls that only look often follow one with these arguments.
pub fn leads(nr: u32, args: &[u64; 6]) -> bool {
    OPENS_OR_CLOSES.contains(&nr) || only_looks(nr, args)
}

/// Whether a call opens a file that exists, if any, only to read it.
pub fn opens_to_read(nr: u32, args: &[u64; 6]) -> bool {
    nr == OPENAT && args[2] as u32 & !ONLY_READS as u32 == 0
}

/// Whether a call opens a file to write it at its position.
pub fn opens_to_write(nr: u32, args: &[u64; 6]) -> bool {
    const APPEND_OR_PATH: u64 = 0o2000 | 0o10000000;
    nr == OPENAT && matches!(args[2] & (3 | APPEND_OR_PATH), 1 | 2)
}

/// Turns an encoded call that [opens to read](opens_to_read) into one that only checks whether the
/// file exists: if that fails because there is none, so would the open, in the same way.
///
/// Any other call in `encoded` is left unchanged.
pub fn ask_whether_it_exists(encoded: &mut [u8]) {
    let Ok((header, _)) = CallHeader::mut_from_prefix(encoded) else {
        return;
    };
    if header.nr.get() == OPENAT {
        header.nr = FACCESSAT2.into();
        header.args[2] = EXISTS.into();
        header.args[3] = AT_EACCESS.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Route;

    #[test]
    fn read_only_calls_are_classified() {
        let args = [0, FCNTL_LOOKS[0], 0, 0, 0, 0];
        let looking = (0..600).filter(|nr| only_looks(*nr, &args));
        for row in looking.map(|nr| crate::table::row(nr).expect("a row")) {
            assert_eq!(row.resolve(&args).route, Route::Home, "{}", row.name);
        }
    }

    #[test]
    fn a_command_that_sets_does_not_look() {
        const SETS: u64 = 4;
        assert!(!only_looks(FCNTL, &[3, SETS, 0, 0, 0, 0]));
        assert!(!only_looks(OPENS_OR_CLOSES[0], &[0; 6]));
        assert!(leads(OPENS_OR_CLOSES[0], &[0; 6]));
    }

    #[test]
    fn an_open_becomes_a_look() {
        use crate::wire::WireCall;
        let mut call = crate::marshal::Marshalled::new();
        let row = crate::table::row(OPENAT).expect("a row");
        let args = [AT_FDCWD, 0x1000, 0o400, 0o777, 0, 0];
        assert!(opens_to_read(OPENAT, &args));
        let o_creat = 0o100;
        assert!(!opens_to_read(OPENAT, &[AT_FDCWD, 0, o_creat, 0, 0, 0]));
        call.marshal(row, &args, &Path).expect("a call");
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        ask_whether_it_exists(&mut encoded);
        let look = WireCall::parse(&encoded).expect("a call");
        assert!(only_looks(look.nr, &look.args));
        assert_eq!(
            look.args,
            [AT_FDCWD, look.args[1], EXISTS, AT_EACCESS, 0, 0]
        );
        assert_eq!(look.input(1, 5), Some(&b"/etc\0"[..]));
    }

    const AT_FDCWD: u64 = -100i64 as u64;

    /// Memory in which every path is the same.
    struct Path;

    impl crate::memory::GuestMemory for Path {
        fn read_some(&self, at: u64, into: &mut [u8]) -> usize {
            let text = b"/etc\0".iter().copied().chain(std::iter::repeat(0));
            into.iter_mut()
                .zip(text.skip((at - 0x1000) as usize))
                .for_each(|(to, byte)| *to = byte);
            into.len()
        }
        fn write_some(&self, _: u64, from: &[u8]) -> usize {
            from.len()
        }
        fn writable(&self, _: u64, bytes: u64) -> u64 {
            bytes
        }
    }
}
