//! Access control lists, in the format of their extended attributes: a version, and then tag, permissions and id of
//! each entry. acl(5) has the rules.

/// The attribute with the list of a file.
pub const ACCESS: &[u8] = b"system.posix_acl_access";
/// The attribute of a directory with the list that new files in it begin with.
pub const DEFAULT: &[u8] = b"system.posix_acl_default";

const VERSION: [u8; 4] = [2, 0, 0, 0];
const ENTRY_BYTES: usize = 8;
const OWNER: u8 = 0x01;
const GROUP: u8 = 0x04;
const MASK: u8 = 0x10;
const OTHERS: u8 = 0x20;

/// Whether an extended attribute with this `name` is a list.
pub fn is_list(name: &[u8]) -> bool {
    [ACCESS, DEFAULT].contains(&name)
}

/// Whether a list has no entries.
pub fn is_empty(list: &[u8]) -> bool {
    list.is_empty() || list == VERSION
}

fn tags(list: &[u8]) -> impl Iterator<Item = u8> {
    let entries = list.strip_prefix(&VERSION).unwrap_or_default();
    entries.chunks_exact(ENTRY_BYTES).map(|entry| entry[0])
}

/// Returns the offset of each permission that the mode shows, and its shift in the mode.
fn classes(list: &[u8]) -> impl Iterator<Item = (usize, u16)> {
    let group = if tags(list).any(|tag| tag == MASK) {
        MASK
    } else {
        GROUP
    };
    [(OWNER, 6), (group, 3), (OTHERS, 0)]
        .into_iter()
        .filter_map(|(wanted, shift)| {
            let index = tags(list).position(|tag| tag == wanted)?;
            Some((VERSION.len() + index * ENTRY_BYTES + 2, shift))
        })
}

/// Whether a mode says all that a list does. The kernel stores no such list for a file.
pub(crate) fn is_trivial(list: &[u8]) -> bool {
    tags(list).eq([OWNER, GROUP, OTHERS])
}

/// Returns the permission bits that go with a list.
pub(crate) fn mode_of(list: &[u8]) -> u16 {
    classes(list)
        .map(|(at, shift)| u16::from(list[at] & 7) << shift)
        .sum()
}

/// Changes a list as chmod(2) does.
pub(crate) fn set_mode(list: &mut [u8], mode: u16) {
    for (at, shift) in Vec::from_iter(classes(list)) {
        list[at] = (mode >> shift) as u8 & 7;
    }
}

#[test]
fn the_mode_shows_the_mask_and_leaves_other_entries_alone() {
    let list = |entries: &[(u8, u8)]| {
        let entries = entries
            .iter()
            .flat_map(|(tag, may)| [*tag, 0, *may, 0, 9, 9, 0, 0]);
        Vec::from_iter(VERSION.into_iter().chain(entries))
    };
    let mut shared = list(&[(OWNER, 6), (2, 7), (GROUP, 0), (MASK, 7), (OTHERS, 0)]);
    assert_eq!((mode_of(&shared), is_trivial(&shared)), (0o670, false));
    set_mode(&mut shared, 0o441);
    assert_eq!(
        shared,
        list(&[(OWNER, 4), (2, 7), (GROUP, 0), (MASK, 4), (OTHERS, 1)])
    );
    let plain = list(&[(OWNER, 7), (GROUP, 5), (OTHERS, 4)]);
    assert_eq!((mode_of(&plain), is_trivial(&plain)), (0o754, true));
    assert_eq!((mode_of(&plain[..9]), is_trivial(b"nonsense")), (0, false));
}
