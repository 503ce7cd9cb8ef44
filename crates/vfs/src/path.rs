//! Path resolution, path_resolution(7).
//!
//! A *canonical* path is absolute, and has no `.`, `..` or symbolic link before its end. That of the root is empty.

/// Most symbolic links in one resolution.
const LINKS_MAX: u32 = 40;
const NAME_MAX: usize = 255;
/// Longest path that is delegated, in bytes.
pub const PATH_MAX: usize = 2048;

/// What a canonical path names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Component {
    Directory { is_searchable: bool },
    File,
    Symlink(Vec<u8>),
    Absent,
}

/// Why a resolution has not reached a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Unresolved {
    /// The kernel fails with this errno.
    Errno(i32),
    /// Only the kernel can continue from this canonical path.
    Unknown(Vec<u8>),
}

/// Returns the path of entry `name` of a directory.
pub fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    [directory, name].join(&b'/')
}

/// Splits a canonical path into its directory and its name. `None`: it is the root.
pub fn split(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let slash = path.iter().rposition(|byte| *byte == b'/')?;
    Some((&path[..slash], &path[slash + 1..]))
}

/// Returns the canonical path that `path` leads to from directory `start`. `follows`: also through a symbolic link at
/// its end. `look_up` is called with each canonical path on the way.
pub(crate) fn resolve(
    start: &[u8],
    path: &[u8],
    follows: bool,
    mut look_up: impl FnMut(&[u8]) -> Option<Component>,
) -> Result<Vec<u8>, Unresolved> {
    let mut look_up = |at: &Vec<u8>| look_up(at).ok_or_else(|| Unresolved::Unknown(at.clone()));
    let mut at = Vec::with_capacity(start.len() + path.len() + 1);
    if !path.starts_with(b"/") {
        at.extend_from_slice(start);
    }
    let (mut text, mut done, mut links) = (path.to_vec(), 0, 0);
    let mut current = look_up(&at)?;
    while done < text.len() {
        let Component::Directory { is_searchable } = current else {
            return Err(Unresolved::Errno(libc::ENOTDIR));
        };
        let rest = &text[done..];
        let slashes = rest.iter().take_while(|byte| **byte == b'/').count();
        let name = rest[slashes..].split(|byte| *byte == b'/').next();
        let name = name.unwrap_or_default();
        done += slashes + name.len();
        let directory = at.len();
        match name {
            b"" => break,
            _ if !is_searchable || name.len() > NAME_MAX || at.len() + name.len() > PATH_MAX => {
                return Err(Unresolved::Unknown(at));
            }
            b"." => continue,
            b".." => at.truncate(split(&at).map_or(0, |(parent, _)| parent.len())),
            _ => {
                at.push(b'/');
                at.extend_from_slice(name);
            }
        }
        current = match look_up(&at)? {
            Component::Absent => return Err(Unresolved::Errno(libc::ENOENT)),
            Component::Symlink(target) if follows || done < text.len() => {
                links += 1;
                if links > LINKS_MAX || target.is_empty() {
                    return Err(Unresolved::Unknown(at));
                }
                at.truncate(if target[0] == b'/' { 0 } else { directory });
                (text, done) = ([&target, &text[done..]].concat(), 0);
                look_up(&at)?
            }
            found => found,
        };
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(path: &str, follows: bool) -> Result<String, Unresolved> {
        let directory = |is_searchable| Component::Directory { is_searchable };
        let look_up = |at: &[u8]| {
            Some(match at {
                b"" | b"/a" | b"/a/b" => directory(true),
                b"/closed" => directory(false),
                b"/a/file" => Component::File,
                b"/deep" => Component::Symlink(b"a/b/".into()),
                b"/a/b/up" => Component::Symlink(b"../file".into()),
                b"/loop" => Component::Symlink(b"/loop".into()),
                b"/proc" => return None,
                _ => Component::Absent,
            })
        };
        let found = resolve(b"/a", path.as_bytes(), follows, look_up)?;
        Ok(String::from_utf8_lossy(&found).into_owned())
    }

    #[test]
    fn paths_lead_where_the_kernel_says() {
        let unknown = |at: &str| Err(Unresolved::Unknown(at.into()));
        for (path, follows, expected) in [
            ("file", true, Ok("/a/file".to_owned())),
            ("//..//a/./b/", true, Ok("/a/b".into())),
            ("/deep/../file", true, Ok("/a/file".into())),
            ("/deep/up", true, Ok("/a/file".into())),
            ("/deep/up", false, Ok("/a/b/up".into())),
            ("/deep/", false, Ok("/a/b".into())),
            ("/closed/", true, Ok("/closed".into())),
            ("/deep/up/", false, Err(Unresolved::Errno(libc::ENOTDIR))),
            ("file/..", true, Err(Unresolved::Errno(libc::ENOTDIR))),
            ("none/..", true, Err(Unresolved::Errno(libc::ENOENT))),
            ("/closed/.", true, unknown("/closed")),
            ("/proc/self", true, unknown("/proc")),
            ("/loop", true, unknown("/loop")),
        ] {
            assert_eq!(resolved(path, follows), expected, "{path}");
        }
    }
}
