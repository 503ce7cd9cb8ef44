//! The host's own files below `/usr`. Where one has the bytes of home's file of that name, those need not cross.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use replica::CHUNK_BYTES;
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags};

const TOP: &str = "/usr";

/// Returns chunk `index` of the host's file at `path`, if that has this `size`. Home learns its digest, so it has to be
/// a file that everybody may read. No other mount is entered: its server may be silent.
pub(super) fn chunk(path: &Path, size: u64, index: u64) -> Option<Vec<u8>> {
    below(TOP.as_ref(), path.strip_prefix(TOP).ok()?, size, index)
}

fn below(top: &Path, path: &Path, size: u64, index: u64) -> Option<Vec<u8>> {
    protocol::fault_injection::point("local-file").ok()?;
    let top = rustix::fs::open(top, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let only = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV | ResolveFlags::BENEATH;
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat2(&top, path, flags, Mode::empty(), only).ok()?);
    let meta = file.metadata().ok()?;
    let is_open = |above| {
        rustix::fs::statat(&top, above, AtFlags::EMPTY_PATH)
            .is_ok_and(|it| it.st_mode & 0o011 == 0o011)
    };
    let is_public = || meta.mode() & 0o044 == 0o044 && path.ancestors().skip(1).all(is_open);
    (meta.is_file() && meta.len() == size && is_public()).then_some(())?;
    let offset = index.checked_mul(CHUNK_BYTES)?;
    let mut data = vec![0; size.checked_sub(offset)?.min(CHUNK_BYTES) as usize];
    file.read_exact_at(&mut data, offset).ok().map(|()| data)
}

#[test]
fn only_a_file_of_that_size_which_everybody_may_read_is_offered() -> std::io::Result<()> {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};
    let top = tempfile::tempdir()?;
    fs::create_dir(top.path().join("closed"))?;
    symlink("closed", top.path().join("link"))?;
    for name in ["public", "private", "closed/public"] {
        fs::write(top.path().join(name), "text")?;
    }
    for (name, mode) in [
        ("", 0o755),
        ("public", 0o644),
        ("private", 0o640),
        ("closed", 0o750),
        ("closed/public", 0o644),
    ] {
        fs::set_permissions(top.path().join(name), PermissionsExt::from_mode(mode))?;
    }
    let offered = |name: &str, size| below(top.path(), name.as_ref(), size, 0);
    assert_eq!(
        [offered("public", 4), offered("public", 3)],
        [Some(b"text".into()), None]
    );
    for name in ["private", "closed/public", "link/public", "closed"] {
        assert_eq!(offered(name, 4), None, "{name}");
    }
    Ok(())
}
