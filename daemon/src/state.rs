//! State of a node that survives restarts: its key, the list of members, the learned needs of programs, and the token
//! of its web page.
//!
//! Whoever can write to the directory can replace the node's identity, so a directory that belongs
//! to another user is refused: below /tmp any user may have made it first.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use node::api::paths::{OWNER, machine};
use protocol::transport::key_bytes::{from_hex, random_bytes, to_hex};

use crate::config::Config;
use crate::membership::identity::NodeKey;
use crate::membership::members::proof::Entry;
use crate::membership::members::{Member, Members};

const KEY: &str = "key";
const MEMBERS: &str = "members.json";
const LEARNED: &str = "learned.json";
const WEB_TOKEN: &str = "web-token";
const ADVERTISED: &str = "advertised";
/// Longest file of what was learned, in bytes: more than what can be learned ever fills.
const LEARNED_BYTES_MAX: u64 = 4 << 20;
/// Bytes that there must be room for: a list of members with thousands of them.
const ROOM_BYTES: usize = 1 << 20;

/// The directory of one node's state.
#[derive(Debug, Clone)]
pub struct State(PathBuf);

impl State {
    /// The state in this directory, which need not exist.
    pub fn at(directory: &Path) -> State {
        // Without a slash at the end, which would lead through a link.
        State(directory.components().collect())
    }

    /// The state of a node that lasts as long as a job uses it: nothing of it is written.
    pub(crate) fn of_job() -> State {
        State(PathBuf::new())
    }

    fn is_kept(&self) -> bool {
        !self.0.as_os_str().is_empty()
    }

    /// Whether this node belongs to a cluster.
    pub fn exists(&self) -> bool {
        self.0.join(KEY).exists()
    }

    /// Makes this node, with this name, a cluster of its own; `advertised` is the address under which others
    /// reach it, if that is another than is configured.
    ///
    /// # Errors
    /// As [`create`](Self::create).
    pub fn found(config: &Config, name: &str, advertised: Option<IpAddr>) -> anyhow::Result<State> {
        let (key, members) = State::founder(config, name, advertised)?;
        let state = State::at(&config.state);
        state.create(&key, &members, advertised)?;
        Ok(state)
    }

    /// The key of a new node, and the list of members that has this node alone.
    pub(crate) fn founder(
        config: &Config,
        name: &str,
        advertised: Option<IpAddr>,
    ) -> anyhow::Result<(NodeKey, Members)> {
        let key = NodeKey::generate()?;
        let address = advertised.or_else(|| config.own_address());
        let mut members = Members::default();
        let address = address.map(|address| (address, config.listen.port()).into());
        // The entry of a peer, which sees the node's real address, will be newer.
        members.merge_trusted([Member::new(name, key.public(), address)]);
        Ok((key, members))
    }

    /// Creates the state of a new member; `advertised` is its own address, if the user named one.
    ///
    /// # Errors
    /// A state exists already, other users can write to the directory, or it cannot be written:
    /// nothing has changed then but that the directory may exist.
    pub fn create(
        &self,
        key: &NodeKey,
        members: &Members,
        advertised: Option<IpAddr>,
    ) -> anyhow::Result<()> {
        ensure!(
            !self.exists(),
            "this node belongs to a cluster already ({}); `mosctl leave` ends that",
            self.0.display()
        );
        self.prepare()?;
        self.save(members)?;
        match advertised {
            Some(address) => self.replace(ADVERTISED, format!("{address}\n").as_bytes())?,
            // Of a state that was not made or removed as a whole.
            None => self.forget(ADVERTISED)?,
        }
        self.replace(KEY, format!("{}\n", key.to_hex()).as_bytes())
    }

    /// Makes the directory, if it is not there, and checks that a new member's state can be written.
    ///
    /// # Errors
    /// As [`create`](Self::create).
    pub fn prepare(&self) -> anyhow::Result<()> {
        let mut builder = DirBuilder::new();
        let made = builder.recursive(true).mode(0o700).create(&self.0);
        made.map_err(|error| self.not_written(&error))?;
        self.check_directory()?;
        self.has_room()
    }

    /// Checks that the directory takes files.
    ///
    /// # Errors
    /// It does not; the message says why, and what to do.
    pub fn has_room(&self) -> anyhow::Result<()> {
        let written = tempfile::tempfile_in(&self.0).and_then(|mut file| {
            file.write_all(&vec![0; ROOM_BYTES])?;
            file.sync_all()
        });
        written.map_err(|error| self.not_written(&error))
    }

    fn not_written(&self, error: &io::Error) -> anyhow::Error {
        let why = match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                "its file system is full: remove something there".to_owned()
            }
            ErrorKind::ReadOnlyFilesystem => {
                "its file system is mounted read-only: change that".to_owned()
            }
            ErrorKind::PermissionDenied => "this user may not: see who owns it (ls -ld)".to_owned(),
            _ => error.to_string(),
        };
        let directory = self.0.display();
        anyhow!(
            "write to the state directory {directory}: {why}, or set state in the configuration to another"
        )
    }

    /// Reads the state.
    ///
    /// # Errors
    /// There is none, or others can write it, with what to do; or it is damaged.
    pub fn load(&self) -> anyhow::Result<(NodeKey, Members)> {
        self.check_directory()?;
        let path = self.0.join(KEY);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => anyhow::bail!(
                "this node belongs to no cluster ({} is missing): `mosctl init` makes one, \
                 `mosctl join` joins one",
                path.display()
            ),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        let key = NodeKey::from_hex(&text).with_context(|| path.display().to_string())?;
        let path = self.0.join(MEMBERS);
        let text = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        let mut entries: Vec<Entry> = serde_json::from_slice(&text)
            .with_context(|| format!("{} is damaged", path.display()))?;
        if entries.iter().all(|entry| entry.proof.change.is_none()) {
            // Earlier releases gave a name to the node that had joined first.
            entries.sort_by_key(|entry| (entry.member.joined, entry.member.key));
        }
        let mut members = Members::default();
        members.merge_trusted(entries);
        Ok((key, members))
    }

    /// The address that the user named when this node became a member.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn advertised(&self) -> anyhow::Result<Option<IpAddr>> {
        let path = self.0.join(ADVERTISED);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        let address = text.trim().parse();
        let damaged = || format!("{} is damaged: no address", path.display());
        address.map(Some).with_context(damaged)
    }

    /// Writes the list of members.
    ///
    /// # Errors
    /// It cannot be written: the former one is still there.
    pub fn save(&self, members: &Members) -> anyhow::Result<()> {
        let mut text = serde_json::to_vec_pretty(members.all_proven())?;
        text.push(b'\n');
        self.replace(MEMBERS, &text)
    }

    /// Content written by [`keep_learned`](Self::keep_learned), if there is any.
    pub(crate) fn learned(&self) -> anyhow::Result<Option<Vec<u8>>> {
        if !self.is_kept() {
            return Ok(None);
        }
        let path = self.0.join(LEARNED);
        let reading = || format!("read {}", path.display());
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.with_context(reading)?,
        };
        let mut text = Vec::new();
        let mut file = file.take(LEARNED_BYTES_MAX + 1);
        file.read_to_end(&mut text).with_context(reading)?;
        ensure!(
            text.len() as u64 <= LEARNED_BYTES_MAX,
            "{} is longer than {LEARNED_BYTES_MAX} bytes",
            path.display()
        );
        Ok(Some(text))
    }

    /// Writes what programs have needed.
    pub(crate) fn keep_learned(&self, text: &[u8]) -> anyhow::Result<()> {
        self.replace(LEARNED, text)
    }

    /// Returns the token of the web page, which is made if there is none.
    pub(crate) fn web_token(&self) -> io::Result<String> {
        let kept = self
            .is_kept()
            .then(|| fs::read_to_string(self.0.join(WEB_TOKEN)));
        if let Some(token) = kept.and_then(|text| from_hex(text.ok()?.trim())) {
            return Ok(to_hex(&token));
        }
        let token = to_hex(&random_bytes()?);
        if let Err(error) = self.replace(WEB_TOKEN, format!("{token}\n").as_bytes()) {
            tracing::warn!("the token of the web page lasts only until the daemon ends: {error:#}");
        }
        Ok(token)
    }

    /// Forgets the cluster.
    ///
    /// # Errors
    /// A file cannot be removed, or the directory is not ours.
    pub fn remove(&self) -> anyhow::Result<()> {
        if !self.is_kept() || !self.check_directory()? {
            return Ok(());
        }
        for name in [KEY, MEMBERS, LEARNED, ADVERTISED, WEB_TOKEN, OWNER] {
            self.forget(name)?;
        }
        // The directory may hold something else, such as the log.
        let _ = fs::remove_dir(&self.0);
        Ok(())
    }

    /// Removes one of its files, if it is there.
    fn forget(&self, name: &str) -> anyhow::Result<()> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).with_context(|| format!("remove {}", path.display()))
            }
            _ => Ok(()),
        }
    }

    /// Held as long as a daemon uses this state.
    ///
    /// # Errors
    /// Another one does, or the directory is not ours.
    pub fn lock(&self) -> anyhow::Result<Flock<File>> {
        self.check_directory()?;
        let path = self.0.join(OWNER);
        let mut options = File::options();
        let options = options.create(true).truncate(false).read(true).write(true);
        let file = options
            .open(&path)
            .map_err(|error| self.not_written(&error))?;
        let mut locked = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(locked) => locked,
            Err((_, Errno::EWOULDBLOCK)) => {
                let owner = fs::read_to_string(&path).unwrap_or_default();
                let host = owner
                    .split_once(' ')
                    .map(|(host, _)| format!(", on host {host}"));
                bail!(
                    "a daemon runs already with the state in {}{}: `mosctl stop` ends it",
                    self.0.display(),
                    host.unwrap_or_default()
                )
            }
            Err((_, error)) => bail!("lock {}: {error}", path.display()),
        };
        // Fails if the disk is full: then other machines that share it may take this state for theirs.
        let _ = locked
            .set_len(0)
            .and_then(|()| locked.write_all(machine().as_bytes()));
        Ok(locked)
    }

    /// Checks that only this user and root can change the directory. Returns whether it exists.
    ///
    /// # Errors
    /// Another user could have written its content, or could do so later; the message says what to
    /// do.
    fn check_directory(&self) -> anyhow::Result<bool> {
        let said = || format!("the state directory {}", self.0.display());
        let found = match fs::symlink_metadata(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            found => found.with_context(said)?,
        };
        if found.is_symlink() {
            bail!("{} is a link: configure the directory itself", said());
        }
        ensure!(found.is_dir(), "{} is no directory", said());
        let own = nix::unistd::geteuid().as_raw();
        check(found.uid(), found.mode(), own).with_context(said)?;
        for parent in fs::canonicalize(&self.0)?.ancestors().skip(1) {
            let found = fs::metadata(parent).with_context(said)?;
            // In a user namespace the root directory seems to be nobody's. Its owner could replace our programs, too.
            let owner = parent.parent().map_or(0, |_| found.uid());
            ensure!(
                keeps_names(owner, found.mode(), own),
                "{}: {} is a directory in which others can rename what is not theirs: configure a \
                 directory elsewhere",
                said(),
                parent.display()
            );
        }
        Ok(true)
    }

    /// Writes a file that is there as a whole, or as it was.
    fn replace(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        if !self.is_kept() {
            return Ok(());
        }
        let path = self.0.join(name);
        let written = || -> io::Result<()> {
            // Readable by its owner only; removed if anything fails.
            let mut file = tempfile::NamedTempFile::new_in(&self.0)?;
            file.write_all(content)?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            File::open(&self.0)?.sync_all()
        };
        written().map_err(|error| self.not_written(&error))
    }
}

/// Whether what is in a directory of this owner and mode stays there unless user `own` or root changes that. A group that may
/// write is believed: many systems give each user one alone.
fn keeps_names(owner: u32, mode: u32, own: u32) -> bool {
    const STICKY: u32 = 0o1000;
    const OTHERS_WRITE: u32 = 0o002;
    (owner == own || owner == 0) && (mode & OTHERS_WRITE == 0 || mode & STICKY != 0)
}

/// Whether a directory of this owner and mode is one that only user `own` and root write.
fn check(owner: u32, mode: u32, own: u32) -> anyhow::Result<()> {
    ensure!(
        owner == own || owner == 0,
        "belongs to user {owner}; it must belong to user {own} or to root: configure another"
    );
    ensure!(
        mode & 0o022 == 0,
        "can be written by others (mode {:03o}); if what is in it is yours, chmod 700 is right, else \
         configure another",
        mode & 0o777
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn one(name: &str) -> (NodeKey, Members) {
        let key = NodeKey::generate().unwrap();
        let mut members = Members::default();
        let address = "10.0.0.1:7746".parse().unwrap();
        members.merge_trusted([Member::new(name, key.public(), Some(address))]);
        (key, members)
    }

    #[test]
    fn written_read_and_removed() {
        let directory = tempfile::tempdir().unwrap();
        let state = State::at(&directory.path().join("deep/state"));
        let error = format!("{:#}", state.load().unwrap_err());
        assert!(error.contains("`mosctl join` joins one"), "{error}");
        let (key, members) = one("a");
        state.create(&key, &members, None).unwrap();
        assert!(state.create(&key, &members, None).is_err());
        let (read, list) = state.load().unwrap();
        assert_eq!((read.public(), list), (key.public(), members));
        let mode = fs::metadata(state.0.join(KEY))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        let held = state.lock().unwrap();
        assert!(state.lock().is_err());
        drop(held);
        state.remove().unwrap();
        assert!(!state.0.exists());
    }

    #[test]
    fn what_keeps_files_out_has_its_remedy() {
        let state = State::at(Path::new("/state"));
        for (kind, expected) in [
            (
                ErrorKind::StorageFull,
                "is full: remove something there, or set state",
            ),
            (ErrorKind::QuotaExceeded, "is full: remove something there"),
            (
                ErrorKind::ReadOnlyFilesystem,
                "is mounted read-only: change that",
            ),
            (
                ErrorKind::PermissionDenied,
                "this user may not: see who owns it",
            ),
        ] {
            let said = state.not_written(&kind.into()).to_string();
            assert!(
                said.contains("/state: ") && said.contains(expected),
                "{said}"
            );
        }
        // Nothing can be made there by anybody.
        let error = State::at(Path::new("/proc/self/state"))
            .prepare()
            .unwrap_err();
        assert!(
            error
                .to_string()
                .ends_with("set state in the configuration to another")
        );
    }

    #[test]
    fn damage_is_told() {
        let directory = tempfile::tempdir().unwrap();
        let state = State::at(directory.path());
        let (key, members) = one("a");
        state.create(&key, &members, None).unwrap();
        fs::write(directory.path().join(MEMBERS), "[{\"key\"").unwrap();
        let error = format!("{:#}", state.load().unwrap_err());
        assert!(error.contains("members.json is damaged"), "{error}");
        fs::write(directory.path().join(KEY), "zz").unwrap();
        assert!(state.load().is_err());
    }

    #[test]
    fn a_directory_that_others_can_write_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        let state = State::at(&path);
        let (key, members) = one("a");
        state.create(&key, &members, None).unwrap();
        for mode in [0o777, 0o720, 0o702, 0o1777] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            let expected = format!("written by others (mode {:03o})", mode & 0o777);
            for error in [
                state.load().unwrap_err(),
                state.lock().unwrap_err(),
                state.remove().unwrap_err(),
            ] {
                let error = format!("{error:#}");
                assert!(error.contains(&expected), "{error}");
            }
        }
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        state.load().unwrap();
        // A directory that another user has made before.
        let open = directory.path().join("open");
        fs::create_dir(&open).unwrap();
        fs::set_permissions(&open, Permissions::from_mode(0o777)).unwrap();
        assert!(State::at(&open).create(&key, &members, None).is_err());
        assert_eq!(fs::read_dir(&open).unwrap().count(), 0);
        let link = directory.path().join("link");
        symlink(&path, &link).unwrap();
        for link in [link.clone(), link.join("")] {
            let error = format!("{:#}", State::at(&link).load().unwrap_err());
            assert!(error.contains("is a link"), "{error}");
        }
        fs::write(directory.path().join("file"), "").unwrap();
        assert!(State::at(&directory.path().join("file")).load().is_err());
    }

    #[test]
    fn a_directory_is_ours_or_roots() {
        for owner in [0, 7] {
            check(owner, 0o40755, 7).unwrap();
        }
        let error = check(7, 0o40700, 0).unwrap_err().to_string();
        let expected = "belongs to user 7; it must belong to user 0 or to root";
        assert!(error.contains(expected), "{error}");
        assert!(check(8, 0o40700, 7).is_err());
    }

    #[test]
    fn directories_above_keep_what_is_in_them() {
        assert!(keeps_names(7, 0o755, 7) && keeps_names(0, 0o1777, 7) && keeps_names(7, 0o775, 7));
        assert!(
            !keeps_names(8, 0o755, 7) && !keeps_names(0, 0o777, 7) && !keeps_names(8, 0o1777, 7)
        );
    }

    #[test]
    fn the_address_that_was_told_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config {
            state: directory.path().join("state"),
            address: Some([10, 0, 0, 1].into()),
            ..Config::default()
        };
        let told: IpAddr = [10, 0, 0, 2].into();
        for (advertised, expected) in [(None, [10, 0, 0, 1].into()), (Some(told), told)] {
            let state = State::found(&config, "a", advertised).unwrap();
            let (key, members) = state.load().unwrap();
            let own = members.by_key(&key.public()).unwrap();
            assert_eq!(own.address.unwrap().ip(), expected);
            assert_eq!(state.advertised().unwrap(), advertised);
            state.remove().unwrap();
        }
        let state = State::found(&config, "a", Some(told)).unwrap();
        fs::write(config.state.join(ADVERTISED), "here").unwrap();
        assert!(state.advertised().is_err());
    }
}
