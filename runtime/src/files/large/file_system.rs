//! The file system of large files: one directory, in which the name of a file says what to ask home for.

use std::ffi::OsStr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEntry, ReplyOpen, Request,
};
use image::process_state::mapped_files::FileIdentity;
use protocol::Fixed;
use protocol::messages::file_parts::Part;
use protocol::transport::key_bytes::{from_hex, to_hex};
use protocol::{Kind, LaneError, Receiver, Sender};
use sys::thread::lock;

use crate::home::Ways;

/// Time for which the kernel may keep names and attributes: a file that changes gets another name.
const VALID: Duration = Duration::from_secs(u32::MAX as u64);
/// Inode of the first file; 1 is the directory.
const FIRST_INODE: u64 = 2;

/// Digest and length of a file at home.
type Named = ([u8; 32], u64);

/// Returns the name under which the file system has `file`.
pub(super) fn name(file: &FileIdentity) -> String {
    format!("{}-{}", to_hex(&file.digest), file.bytes)
}

fn parse(name: &OsStr) -> Option<Named> {
    let (digest, bytes) = name.to_str()?.split_once('-')?;
    Some((from_hex(digest)?, bytes.parse().ok()?))
}

/// Large files of one job's home.
pub(super) struct HomeFiles {
    home: Arc<Ways>,
    /// Files in the order of their inodes.
    files: Mutex<Vec<Named>>,
    idle_lanes: Mutex<Vec<(Sender, Receiver)>>,
}

impl HomeFiles {
    pub(super) fn new(home: Ways) -> HomeFiles {
        HomeFiles {
            home: Arc::new(home),
            files: Mutex::default(),
            idle_lanes: Mutex::default(),
        }
    }

    fn file(&self, inode: INodeNo) -> Option<Named> {
        let index = inode.0.checked_sub(FIRST_INODE)?;
        lock(&self.files).get(index as usize).copied()
    }

    /// Asks home for `part`. Returns the lane, whose last frame is the answer.
    fn fetch(&self, part: &Part) -> Result<(Sender, Receiver), LaneError> {
        let ask = |(mut sender, mut receiver): (Sender, Receiver)| {
            part.encode(sender.begin());
            sender.send(Kind::FetchFile, 0)?;
            receiver.recv()?;
            Ok((sender, receiver))
        };
        let idle = lock(&self.idle_lanes).pop();
        // An idle lane can be lost though home is not.
        let answered = idle.ok_or(LaneError::Closed).and_then(ask);
        answered.or_else(|_| ask(self.home.lane()?.split()?))
    }
}

impl Filesystem for HomeFiles {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let Some(file @ (_, bytes)) = parse(name) else {
            return reply.error(Errno::ENOENT);
        };
        let mut files = lock(&self.files);
        let index = files
            .iter()
            .position(|known| *known == file)
            .unwrap_or_else(|| {
                files.push(file);
                files.len() - 1
            });
        let inode = INodeNo(FIRST_INODE + index as u64);
        reply.entry(&VALID, &attributes(inode, bytes), Generation(0));
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let bytes = self.file(inode).map_or(0, |(_, bytes)| bytes);
        reply.attr(&VALID, &attributes(inode, bytes));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(
            FileHandle(0),
            FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH,
        );
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some((digest, length)) = self.file(inode) else {
            return reply.error(Errno::EISDIR);
        };
        let bytes = length.saturating_sub(offset).min(bytes.into()) as u32;
        let Ok((sender, receiver)) = self.fetch(&Part {
            digest,
            offset,
            bytes,
        }) else {
            return reply.error(Errno::EIO);
        };
        match receiver.last() {
            Some(part) if part.kind == Kind::FilePart && part.payload.len() == bytes as usize => {
                reply.data(part.payload);
            }
            // The kernel would fill a short part with zeros. With an error the guest gets SIGBUS,
            // as natively where a file cannot be read.
            _ => reply.error(Errno::EIO),
        }
        lock(&self.idle_lanes).push((sender, receiver));
    }
}

fn attributes(inode: INodeNo, bytes: u64) -> FileAttr {
    let owner = sys::process::ids();
    FileAttr {
        ino: inode,
        size: bytes,
        blocks: bytes.div_ceil(512),
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: match inode {
            INodeNo::ROOT => FileType::Directory,
            _ => FileType::RegularFile,
        },
        perm: 0o500,
        nlink: 1,
        uid: owner.uid,
        gid: owner.gid,
        rdev: 0,
        flags: 0,
        blksize: 4096,
    }
}
