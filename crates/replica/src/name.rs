//! Names in directories, and the ids of files.

use std::borrow::Borrow;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Identifies a file between home and one replica. An id is never used again.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Home's root directory. Home numbers its other files upwards from here.
    pub const ROOT: NodeId = NodeId(1);
    /// The first id of the files that jobs create. It is their inode number, too, which old programs keep in 32 bits.
    pub const FIRST_OF_HOST: NodeId = NodeId(0xff00_0001);
}

/// One component of a path: never empty, `.` or `..`, and without a slash or NUL.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<[u8]>);

impl Name {
    /// Longest name in bytes: that of FUSE.
    pub const BYTES_MAX: usize = 1024;

    /// Checks a name.
    pub fn new(bytes: &[u8]) -> Option<Name> {
        let is_special = matches!(bytes, b"" | b"." | b"..");
        let is_plain = !bytes.contains(&b'/') && !bytes.contains(&0);
        (!is_special && is_plain && bytes.len() <= Name::BYTES_MAX).then(|| Name(bytes.into()))
    }

    /// Returns its bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns it as a component of a path.
    pub fn as_os_str(&self) -> &OsStr {
        OsStr::from_bytes(&self.0)
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_os_str().fmt(f)
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Name, D::Error> {
        let bytes = serde_bytes::ByteBuf::deserialize(from)?;
        Name::new(&bytes).ok_or_else(|| de::Error::custom("no name of a file"))
    }
}

/// A name in a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Place {
    /// The directory.
    pub dir: NodeId,
    /// The name.
    pub name: Name,
}

#[test]
fn a_name_cannot_leave_its_directory() {
    for wrong in [&b""[..], b".", b"..", b"a/b", b"/", b"a\0", &[b'a'; 1025]] {
        assert_eq!(Name::new(wrong), None);
    }
    assert!(Name::new(b"...").is_some() && Name::new(b"\xff\n").is_some());
}
