//! Whether a thread has entered a Landlock domain that its tracer is not in. No file in `/proc` tells.

use std::io;

use crate::inject::answers::Answers;

/// Landlock lets no thread inspect a process outside its domain, landlock(7); get_robust_list(2) checks that before its
/// pointers. A thread that lacks the right for another reason counts too.
pub(crate) fn is_restricted(thread: &mut impl Answers) -> io::Result<bool> {
    let tracer = std::process::id().into();
    let result = thread.call(libc::SYS_get_robust_list, &[tracer, 0, 0])?;
    Ok(result == -i64::from(libc::EPERM))
}
