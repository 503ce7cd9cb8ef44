//! Changes of mode, owner, times and extended attributes. The supervisor makes them itself, on the very file that it has checked.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{PermissionsExt, chown};

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

use crate::caller::{Caller, link_to};
use crate::calls::{At, Attribute};

const XATTR_SIZE_MAX: u64 = 64 << 10;

/// Changes an `attribute` of `file`, which the arguments `at` of the `caller` name.
pub(crate) fn change(caller: &Caller, at: At, attribute: Attribute, file: &File) -> io::Result<()> {
    let values = &caller.args[at.path.or(at.start).unwrap_or(0) + 1..];
    let link = link_to(file);
    let xattr = |value: Option<&[u8]>, flags: u64| {
        let path = CString::new(link.clone().into_os_string().into_vec())?;
        let name = CString::new(caller.string(values[0])?)?;
        sys::files::change_xattr(&path, &name, value, flags as i32)
    };
    match attribute {
        Attribute::Mode => fs::set_permissions(&link, PermissionsExt::from_mode(values[0] as u32)),
        Attribute::Owner => chown(&link, Some(values[0] as u32), Some(values[1] as u32)),
        Attribute::Times(unit_ns) => {
            let [accessed, modified] = times(caller, values[0], unit_ns)?;
            let follows = UtimensatFlags::FollowSymlink;
            Ok(utimensat(AT_FDCWD, &link, &accessed, &modified, follows)?)
        }
        Attribute::SetXattr if values[2] > XATTR_SIZE_MAX => Err(Errno::E2BIG.into()),
        Attribute::SetXattr => xattr(
            Some(&caller.bytes(values[1], values[2] as usize)?),
            values[3],
        ),
        Attribute::RemoveXattr => xattr(None, 0),
    }
}

fn times(caller: &Caller, address: u64, unit_ns: i64) -> io::Result<[TimeSpec; 2]> {
    if address == 0 {
        return Ok([TimeSpec::UTIME_NOW; 2]);
    }
    let bytes = caller.bytes(address, if unit_ns == 0 { 16 } else { 32 })?;
    let words = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(i64::from_ne_bytes));
    let times = words
        .chunks(words.len() / 2)
        .map(|time| TimeSpec::new(time[0], time[time.len() - 1].saturating_mul(unit_ns)));
    Vec::from_iter(times)
        .try_into()
        .map_err(|_| Errno::EINVAL.into())
}
