//! The calls about access control lists. A list names users that the container lacks, so the kernel passes none on to
//! FUSE. The filter cannot read an attribute's name, so it holds back the calls about all others, too.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, mpsc};

use replica::{Effect, NodeId, acl};
use rustix::fs::FileType;
use sys::seccomp::watch::{Action, When};

use crate::host::calls::{Call, Verdict};
use crate::host::files::Files;
use crate::host::kernel::Located;
use crate::shared::clock;
use crate::shared::error;

/// The longest value of an extended attribute, xattr(7).
const VALUE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set,
    Remove,
}

/// What the first argument is.
#[derive(Clone, Copy)]
enum Target {
    Path,
    Link,
    Descriptor,
}

const CALLS: [(i64, Operation, Target); 9] = [
    (libc::SYS_getxattr, Operation::Get, Target::Path),
    (libc::SYS_lgetxattr, Operation::Get, Target::Link),
    (libc::SYS_fgetxattr, Operation::Get, Target::Descriptor),
    (libc::SYS_setxattr, Operation::Set, Target::Path),
    (libc::SYS_lsetxattr, Operation::Set, Target::Link),
    (libc::SYS_fsetxattr, Operation::Set, Target::Descriptor),
    (libc::SYS_removexattr, Operation::Remove, Target::Path),
    (libc::SYS_lremovexattr, Operation::Remove, Target::Link),
    (
        libc::SYS_fremovexattr,
        Operation::Remove,
        Target::Descriptor,
    ),
];

/// Returns the rows of the filter.
pub(crate) fn rows() -> impl Iterator<Item = (i64, When, Action)> {
    CALLS
        .into_iter()
        .map(|(number, ..)| (number, When::Always, Action::Notify))
}

/// Serves one of these calls. `None`: it is another call.
pub(crate) fn serve(call: &Call<'_>, files: &Arc<Files>) -> Option<io::Result<Verdict>> {
    let (_, operation, target) = CALLS
        .into_iter()
        .find(|(number, ..)| *number == call.number())?;
    let name = call
        .text(1, acl::DEFAULT.len() + 1)
        .ok()
        .filter(|name| acl::is_list(name.as_bytes()));
    // In every other case the kernel has the right answer.
    let Some((name, file)) =
        name.and_then(|name| Some((name.into_encoded_bytes(), locate(call, target)?)))
    else {
        return Some(Ok(Verdict::Proceed));
    };
    Some(match operation {
        Operation::Get => get(call, files, file.id, &name),
        Operation::Set => {
            read_value(call).and_then(|list| change(call, files, file.id, name, list))
        }
        Operation::Remove => change(call, files, file.id, name, None),
    })
}

fn locate(call: &Call<'_>, target: Target) -> Option<Located> {
    let by_path = |follows| {
        let path = call
            .path(0)
            .ok()
            .filter(|path| !path.as_os_str().is_empty())?;
        call.identify(call.open(libc::AT_FDCWD, &path, follows).ok()?)
            .ok()?
    };
    let file = match target {
        Target::Path => by_path(true),
        Target::Link => by_path(false),
        Target::Descriptor => call.file().ok()?,
    };
    file.filter(|file| file.kind != FileType::Symlink)
}

fn get(call: &Call<'_>, files: &Files, id: NodeId, name: &[u8]) -> io::Result<Verdict> {
    let list = files.call(|replica| {
        Ok(replica
            .attr(id)?
            .xattrs
            .get(serde_bytes::Bytes::new(name))
            .cloned())
    });
    let list = list.ok().flatten().ok_or(error(libc::ENODATA))?;
    match call.argument(3) {
        0 => {}
        room if room < list.len() as u64 => return Err(error(libc::ERANGE)),
        _ => {
            _ = call
                .check()
                .and_then(|()| sys::vm::write(call.thread(), call.argument(2), &list))?
        }
    }
    Ok(Verdict::Read(list.len()))
}

/// `None`: the list is to be removed, as a value without entries says.
fn read_value(call: &Call<'_>) -> io::Result<Option<Vec<u8>>> {
    let bytes = Some(call.argument(3))
        .filter(|bytes| *bytes <= VALUE_BYTES_MAX)
        .ok_or(error(libc::E2BIG))?;
    let mut list = vec![0; bytes as usize];
    sys::vm::read_exact(call.thread(), call.argument(2), &mut list)?;
    Ok(Some(list).filter(|list| !acl::is_empty(list)))
}

fn change(
    call: &Call<'_>,
    files: &Arc<Files>,
    id: NodeId,
    name: Vec<u8>,
    list: Option<Vec<u8>>,
) -> io::Result<Verdict> {
    call.check()?;
    let (sender, result) = mpsc::channel();
    files.make_room(0);
    files.serve(
        move |replica| replica.set_xattr(id, &name, list.as_deref(), 0, clock::now()),
        // The caller may have been killed.
        move |result| _ = sender.send(result),
    );
    call.await_result(&result, false)?.map_err(error)?;
    files.kernel.invalidate(&[Effect::StaleAttr(id)]);
    Ok(Verdict::Done)
}
