//! The container's tree of mounts: home's files, with a `/proc`, `/sys` and `/dev` of its own.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, anyhow};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, umount2};
use nix::sys::statvfs::{FsFlags, statvfs};
use sys::process::Ids;

use crate::host::loan::{Bind, Loan};
use crate::shared::by_proc;

/// Directories that the root may cover for a moment. The first that exists and is not lent is taken.
const PLACES: [&str; 3] = ["/tmp", "/mnt", "/var/tmp"];
/// The devices that are the same on every machine.
const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
const LINKS: [(&str, &str); 6] = [
    // As under systemd.
    ("log", "/run/systemd/journal/dev-log"),
    ("ptmx", "pts/ptmx"),
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
];
const PLAIN: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);
pub(crate) const FUSE_FLAGS: MsFlags = PLAIN.union(MsFlags::MS_NOATIME);
const NO_TEXT: Option<&str> = None;

pub(super) fn mount_new(kind: &str, at: &str, flags: MsFlags, options: &str) -> nix::Result<()> {
    nix::mount::mount(Some(kind), at, Some(kind), flags, Some(options))
}

/// Returns the flags for another mount of `/proc` or `/sys`. A user may not change how that keeps access times.
pub(super) fn like(path: &str) -> MsFlags {
    let found = statvfs(path).map_or(FsFlags::ST_RELATIME, |found| found.flags());
    let mut flags = PLAIN | MsFlags::MS_NOEXEC;
    flags.set(MsFlags::MS_NOATIME, found.contains(FsFlags::ST_NOATIME));
    flags.set(
        MsFlags::MS_NODIRATIME,
        found.contains(FsFlags::ST_NODIRATIME),
    );
    flags.set(
        MsFlags::MS_STRICTATIME,
        !found.intersects(FsFlags::ST_NOATIME | FsFlags::ST_RELATIME),
    );
    flags
}

pub(super) fn bind(from: impl AsRef<Path>, at: impl AsRef<Path>) -> nix::Result<()> {
    nix::mount::mount(
        Some(from.as_ref()),
        at.as_ref(),
        NO_TEXT,
        MsFlags::MS_BIND | MsFlags::MS_REC,
        NO_TEXT,
    )
}

fn refusal(what: &str, errno: Errno) -> anyhow::Error {
    anyhow!(
        "{what}: {}{}",
        errno.desc(),
        sys::features::namespace_hint(&errno.into())
    )
}

/// Opens `/dev/fuse`, at this `path`.
pub(crate) fn open_fuse(path: &Path) -> std::io::Result<File> {
    File::options().read(true).write(true).open(path)
}

/// Mounts a FUSE file system that only these ids may use, and that is served on this `channel`.
pub(crate) fn mount_fuse(channel: &File, at: &Path, ids: Ids) -> nix::Result<()> {
    let (fd, Ids { uid, gid }) = (channel.as_raw_fd(), ids);
    let options =
        format!("fd={fd},rootmode=40000,user_id={uid},group_id={gid},default_permissions");
    nix::mount::mount(
        Some("home"),
        at,
        Some("fuse.homenode"),
        FUSE_FLAGS,
        Some(&*options),
    )
}

/// Mounts the container's root for a user with these ids. Returns its place, the descriptor that serves it, and a
/// `/proc` of the container that has no place.
pub(crate) fn mount(ids: Ids, loan: &Loan) -> anyhow::Result<(&'static str, File, File)> {
    nix::mount::mount(
        NO_TEXT,
        "/",
        NO_TEXT,
        MsFlags::MS_REC | MsFlags::MS_PRIVATE,
        NO_TEXT,
    )
    .map_err(|errno| refusal("mount in a user namespace", errno))?;
    let device = open_fuse("/dev/fuse".as_ref()).map_err(|error| match error.raw_os_error() {
        Some(libc::EACCES) => anyhow!("this user may not open /dev/fuse, until the administrator runs: chmod 666 /dev/fuse"),
        _ => anyhow!("open /dev/fuse: {error}; the administrator provides it by `modprobe fuse`, or by `docker run --device /dev/fuse`"),
    })?;
    let place = PLACES
        .into_iter()
        .filter(|place| Path::new(place).is_dir())
        .min_by_key(|place| {
            loan.binds()
                .any(|bind| Path::new(place).starts_with(&bind.source))
        })
        .context("there is no /tmp")?;
    // The kernel lets a user mount a /proc only where one is fully visible already.
    mount_new("proc", place, like("/proc"), "").map_err(|errno| {
        anyhow!(
            "mount /proc: {}; parts of this machine's /proc are masked, which its administrator ends by `docker run --security-opt \
             systempaths=unconfined`, or by ProtectKernelTunables=no in `systemctl edit`",
            errno.desc()
        )
    })?;
    let proc = File::open(place).context("open /proc")?;
    umount2(place, MntFlags::MNT_DETACH).context("detach /proc")?;
    mount_fuse(&device, place.as_ref(), ids)
        .map_err(|errno| refusal("mount a FUSE file system", errno))?;
    Ok((place, device, proc))
}

/// Completes the tree at `place`, and makes it the root. Of this machine's files only those that are `lent` stay in
/// reach.
pub(crate) fn enter<'a>(
    place: &str,
    lent: impl Iterator<Item = (&'a Bind, File)>,
) -> anyhow::Result<()> {
    std::env::set_current_dir(place).context("enter home's root directory")?;
    mount_new("proc", "proc", like("/proc"), "").context("mount /proc")?;
    let read_only = like("/sys") | MsFlags::MS_RDONLY;
    // Programs count cores and memory by these. They do without where home or this machine lacks them.
    if mount_new("sysfs", "sys", read_only, "")
        .or_else(|_| bind("/sys", "sys"))
        .is_ok()
    {
        let _ = bind("/sys/fs/cgroup", "sys/fs/cgroup");
    }
    make_devices().context("make /dev")?;
    for (own, file) in lent {
        stash(own, &file).with_context(|| format!("bind {}", own.source.display()))?;
    }
    // Unlike chroot(2) this lets jobs make user namespaces.
    nix::unistd::pivot_root(".", ".")
        .and_then(|()| umount2(".", MntFlags::MNT_DETACH))
        .context("change the root")?;
    std::env::set_current_dir("/")?;
    protect_sys().context("make /sys read-only")
}

fn stash(own: &Bind, file: &File) -> anyhow::Result<()> {
    let inner = Path::new("dev").join(&own.inner);
    if own.is_directory() {
        fs::create_dir_all(&inner)?;
    } else if !inner.exists() {
        fs::create_dir_all(inner.parent().unwrap_or(&inner))?;
        File::create(&inner)?;
    }
    Ok(bind(by_proc(file), inner)?)
}

/// Mounts each directory of a `loan` on its point, unless it is there. The kernel detaches it if home removes a
/// directory above.
pub(crate) fn show(loan: &Loan) -> anyhow::Result<()> {
    for (there, own) in &loan.shown {
        if !fs::metadata(&there.path).is_ok_and(|found| own.is(&found)) {
            bind(Path::new("/dev").join(&own.inner), &there.path)
                .with_context(|| format!("show its directory at {}", there.path.display()))?;
        }
    }
    Ok(())
}

/// Keeps jobs from changing this machine's cgroups, which their user may own.
fn protect_sys() -> anyhow::Result<()> {
    let mounts = sys::proc_text::read("/proc/self/mounts")?;
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    for point in points.filter(|point| Path::new(point).starts_with("/sys")) {
        // One that is hidden or closed to this user is out of the jobs' reach, too.
        let Ok(found) = statvfs(point) else { continue };
        // The flags of a mount from outside cannot be cleared.
        let flags =
            MsFlags::from_bits_truncate(found.flags().bits()) & (PLAIN | MsFlags::MS_NOEXEC);
        let flags = flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        if !found.flags().contains(FsFlags::ST_RDONLY) {
            nix::mount::mount(NO_TEXT, point, NO_TEXT, flags, NO_TEXT).context(point.to_owned())?;
        }
    }
    Ok(())
}

fn make_devices() -> anyhow::Result<()> {
    mount_new("tmpfs", "dev", MsFlags::MS_NOSUID, "mode=755")?;
    for name in DEVICES {
        let (own, inner) = (format!("/dev/{name}"), format!("dev/{name}"));
        if !fs::metadata(&own).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            File::create(&inner)?;
            bind(&own, &inner).context(own)?;
        }
    }
    LINKS
        .iter()
        .try_for_each(|(name, target)| symlink(target, format!("dev/{name}")))?;
    ["dev/pts", "dev/shm"]
        .into_iter()
        .try_for_each(fs::create_dir)?;
    mount_new(
        "devpts",
        "dev/pts",
        MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC,
        "newinstance,ptmxmode=666,mode=620",
    )?;
    Ok(mount_new("tmpfs", "dev/shm", PLAIN, "mode=1777")?)
}
