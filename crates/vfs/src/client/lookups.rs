//! Calls that name a path.

use super::fd_table::{FdTable, OpenFile};
use super::{Answer, Caller, Shared};
use crate::call::{O_LARGEFILE, Query};
use crate::messages::{Ask, AskFile, Content, Kind, Locks, Need, Op, Want};
use crate::observations::Found;
use crate::path::{self, Unresolved};

/// Files in a row that a process may close unused before their content stops coming with the open.
const UNUSED_OPENS_MAX: u32 = 4;

fn fails(errno: i32) -> Answer {
    Answer::Value(-i64::from(errno))
}

pub(super) fn want(start: &[u8], path: &[u8], need: Need) -> Want {
    let path = if path.starts_with(b"/") {
        path.to_vec()
    } else {
        path::join(start, path)
    };
    Want { path, need }
}

impl FdTable {
    /// Asks for the open file that a forwarded lookup makes, if it makes one.
    pub(super) fn ask_for_result(&self, query: Query) -> Ask {
        let Query::Open(flags) = query else {
            return Ask::default();
        };
        let file = AskFile {
            only_close: self.unused_opens >= UNUSED_OPENS_MAX,
            ..AskFile::opened(flags)
        };
        Ask {
            file: Some(file),
            ..Ask::default()
        }
    }

    /// Returns user and group id, if paths are resolved for the process.
    pub(super) fn ids(&self) -> Result<[u32; 2], Ask> {
        let ask = Ask {
            view: self.view.is_none(),
            ..Ask::default()
        };
        self.view.as_ref().and_then(|view| view.ids).ok_or(ask)
    }

    /// Returns the canonical path of the directory where the path `text` begins: the root, or else `base`.
    pub(super) fn start(
        &mut self,
        shared: &Shared,
        base: i32,
        text: &[u8],
    ) -> Result<Vec<u8>, Ask> {
        if text.starts_with(b"/") {
            return Ok(Vec::new());
        }
        let path = |id| {
            let held = shared.dentries.get(id)?;
            matches!(held.inode.as_ref()?.kind, Kind::Directory(_)).then(|| held.path.clone())?
        };
        if base != libc::AT_FDCWD {
            let id = self.file(base).and_then(|file| file.inode);
            return id.and_then(path).ok_or_else(|| self.miss(base, 0));
        }
        let cwd = self.view.as_ref().and_then(|view| view.cwd);
        path(cwd.ok_or_else(Ask::default)?).ok_or(Ask {
            view: true,
            ..Ask::default()
        })
    }

    pub(super) fn cwd(&mut self, shared: &Shared, room: u64) -> Result<Answer, Ask> {
        self.ids()?;
        let mut text = self.start(shared, libc::AT_FDCWD, b".")?;
        text.extend_from_slice(if text.is_empty() { b"/\0" } else { b"\0" });
        match text.len() as u64 <= room {
            true => Ok(Answer::Output(text.len() as i64, text)),
            false => Err(Ask::default()),
        }
    }

    pub(super) fn look_up(
        &mut self,
        shared: &mut Shared,
        caller: &Caller,
        target: (i32, &[u8], bool),
        query: Query,
    ) -> Result<Answer, Ask> {
        self.try_look_up(shared, caller, target, query)
            .map_err(|ask| {
                let file = self.ask_for_result(query).file;
                let lacks_table = self.open.is_none() || self.locks == Locks::Any;
                let descriptors = file.is_some() && lacks_table && !self.is_changing();
                Ask {
                    file: ask.file.or(file),
                    descriptors,
                    ..ask
                }
            })
    }

    fn try_look_up(
        &mut self,
        shared: &mut Shared,
        caller: &Caller,
        (base, text, follows): (i32, &[u8], bool),
        query: Query,
    ) -> Result<Answer, Ask> {
        self.ids()?;
        let start = self.start(shared, base, text)?;
        let need = if matches!(query, Query::Open(_)) {
            Need::Open
        } else {
            Need::Attrs
        };
        if let Some(program) = self.program {
            shared.log.note_used(program, &start, text, need);
        }
        let mut since = 0;
        let resolved = path::resolve(&start, text, follows, |at| {
            let (component, batch) = shared.dentries.component(at)?;
            since = since.max(batch);
            Some(component)
        });
        let updates = Ask {
            updates: true,
            ..Ask::default()
        };
        let missing = match resolved {
            Err(Unresolved::Unknown(at)) => at,
            _ if since > self.seen => return Err(updates),
            // An open allocates its descriptor first: EMFILE precedes other errors.
            _ if need == Need::Open && self.is_full() => return Err(Ask::default()),
            Err(Unresolved::Errno(errno)) => {
                self.observe(shared, (&start, text, follows), Found::Nothing);
                return Ok(fails(errno));
            }
            Ok(at) => match self.query(shared, &at, query)? {
                Some(answer) => {
                    if self.observer.is_some()
                        && let Some((_, inode)) = shared.dentries.at(&at)
                    {
                        let found = Found::of(inode, need == Need::Open);
                        self.observe(shared, (&start, text, follows), found);
                    }
                    return Ok(answer);
                }
                None => at,
            },
        };
        let want = want(&start, text, need);
        if let Some(left) = shared.pending.time_left(&want, caller.now) {
            return Ok(Answer::Pending(want, left));
        }
        if !shared.dentries.try_ask(missing, need, caller.now) {
            return Err(Ask::default());
        }
        shared.log.push_used();
        shared.pending.add(want.clone(), caller);
        shared.log.push(Op::Want(want));
        Err(updates)
    }

    fn is_full(&self) -> bool {
        self.open
            .as_ref()
            .is_some_and(|open| open.len() as i64 >= i64::from(self.limit))
    }

    /// Answers a query about a file. `None`: home may grant what is missing.
    fn query(
        &mut self,
        shared: &mut Shared,
        at: &[u8],
        query: Query,
    ) -> Result<Option<Answer>, Ask> {
        let (id, inode) = shared.dentries.at(at).ok_or_else(Ask::default)?;
        let allows = |mode: i32| {
            mode & libc::W_OK == 0
                && (mode & libc::R_OK == 0 || inode.is_open)
                && (mode & libc::X_OK == 0 || inode.is_executable)
        };
        Ok(match (query, &inode.kind) {
            (Query::Attrs(format), _) => inode
                .attrs
                .map(|attrs| Answer::Output(0, attrs.encode(format))),
            (Query::Access(mode), _) if allows(mode) => Some(Answer::Value(0)),
            (Query::Access(_) | Query::Execute, _) | (Query::Open(_), Kind::Symlink(_)) => {
                return Err(Ask::default());
            }
            (Query::Target(room), Kind::Symlink(target)) => {
                let text = target[..target.len().min(room)].to_vec();
                Some(Answer::Output(text.len() as i64, text))
            }
            (Query::Target(_), _) => Some(fails(libc::EINVAL)),
            (Query::Open(flags), Kind::File { .. }) if flags & libc::O_DIRECTORY != 0 => {
                Some(fails(libc::ENOTDIR))
            }
            (
                Query::Open(_),
                Kind::File {
                    content: Content::Unexamined,
                    ..
                }
                | Kind::Directory(None),
            ) => None,
            (Query::Open(_), _) if !inode.is_open || inode.attrs.is_none() => None,
            (Query::Open(flags), _) => {
                let fd = self.first_free(0).ok_or_else(Ask::default)?;
                let file = OpenFile {
                    flags: flags & !(libc::O_CLOEXEC | libc::O_NOCTTY) | O_LARGEFILE,
                    inode: Some(id),
                    offset: Some(0),
                    ..OpenFile::default()
                };
                self.add(shared, fd).is_private = true;
                self.install(fd, file, Some(flags & libc::O_CLOEXEC != 0));
                self.touch(shared);
                Some(Answer::Value(fd.into()))
            }
        })
    }
}
