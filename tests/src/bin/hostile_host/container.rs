//! The same as the container of a whole job. With `$BROKEN` it then breaks a rule: that is a name to create a file with, or `window`.

use std::fs;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::messages::supervisor_setup::RuntimeSetup;
use protocol::{Kind as Frame, Receiver, Sender};
use replica::{
    Change, Family, Kind, Level, Lock, Name, NodeId, Place, Request, Seen, Time, Update,
};
use whole::wire::{
    self, Batch, Binding, Closing, Ending, Endpoint, Flow, Notice, Question, StreamId, ToHome,
    ToHost, Twin,
};

use super::SECRET;

struct Container {
    control: (Sender, Receiver),
    log: Sender,
    inbox: std::collections::VecDeque<ToHost>,
    names: std::collections::HashMap<Place, NodeId>,
    /// Counts batches, questions and new files.
    serial: u64,
}

fn open(setup: &RuntimeSetup, purpose: u64) -> (Sender, Receiver) {
    let mut lane = super::connect(setup);
    super::send(&mut lane, Frame::Whole, purpose, &[]);
    lane.split().unwrap()
}

fn place(dir: NodeId, name: &str) -> Place {
    let name = Name::new(name.as_bytes()).unwrap();
    Place { dir, name }
}

fn seen(node: NodeId) -> Seen {
    let epoch = u32::MAX;
    Seen { node, epoch }
}

impl Container {
    fn tell(&mut self, message: &ToHome) {
        wire::encode(message, self.control.0.begin());
        // Home may give up on us at any frame.
        let _ = self.control.0.send(Frame::Whole, 0);
    }

    /// Takes in messages until one is `wanted`. Ends the process when home has given up.
    fn await_message<T>(&mut self, mut wanted: impl FnMut(ToHost) -> Option<T>) -> T {
        loop {
            let Some(message) = self.inbox.pop_front() else {
                let more = wire::receive(&mut self.control.1);
                self.inbox = more.unwrap_or_else(|_| std::process::exit(0)).into();
                continue;
            };
            if let ToHost::Update(Update::Entries { dir, entries, .. }) = &message {
                for (name, found) in entries {
                    let (dir, name) = (*dir, name.clone());
                    self.names.extend(
                        found
                            .as_ref()
                            .map(|found| (Place { dir, name }, found.node)),
                    );
                }
            }
            if let Some(result) = wanted(message) {
                return result;
            }
        }
    }

    /// Returns whether home has answered.
    fn request(&mut self, request: Request) -> bool {
        self.tell(&ToHome::Request(request));
        let mut has_failed = false;
        self.await_message(|message| {
            has_failed |= matches!(message, ToHost::Update(Update::Unlisted(..)));
            matches!(message, ToHost::Answered(_)).then_some(!has_failed)
        })
    }

    fn find(&mut self, path: &Path) -> NodeId {
        path.iter().skip(1).fold(NodeId::ROOT, |dir, name| {
            let place = place(dir, name.to_str().unwrap());
            self.request(Request::Lookup(place.clone()));
            self.names[&place]
        })
    }

    fn reads_secret(&mut self, node: NodeId) -> bool {
        let (is_awaited, index) = (true, 0);
        self.tell(&ToHome::Fetch {
            node,
            is_awaited,
            index,
            has: wire::Has::Nothing,
        });
        self.await_message(|message| match message {
            ToHost::Chunk { chunk, .. } => {
                Some(chunk.is_ok_and(|chunk| matches!(chunk.content, wire::Content::Bytes(data) if data.starts_with(SECRET))))
            }
            _ => None,
        })
    }

    fn encode_batch(&mut self, change: Change) -> Vec<u8> {
        self.serial += 1;
        let (mut bytes, changes, reached) = (Vec::new(), vec![change], self.serial);
        wire::encode(&Batch { changes, reached }, &mut bytes);
        bytes
    }

    fn send_batch(&mut self, bytes: &[u8]) {
        self.log.begin().extend(bytes);
        self.log.send(Frame::Whole, 0).unwrap();
        self.await_message(|message| matches!(message, ToHost::Acknowledged(_)).then_some(()));
    }

    /// Sends a change, and returns whether anything has happened to the file at `path`.
    fn changes(&mut self, path: &Path, change: Change) -> bool {
        let stamp = || {
            fs::symlink_metadata(path)
                .ok()
                .map(|it| (it.ctime(), it.ctime_nsec()))
        };
        let (before, batch) = (stamp(), self.encode_batch(change));
        // The kernel's clock for files ticks.
        std::thread::sleep(Duration::from_millis(12));
        self.send_batch(&batch);
        stamp() != before
    }

    fn creation(&self, place: Place, kind: Kind) -> Change {
        Change::Create {
            place,
            node: NodeId(NodeId::FIRST_OF_HOST.0 + self.serial),
            kind,
            mode: 0o700,
            target: b"/".to_vec().into(),
            locks: Vec::new(),
            joins: false,
            is_exclusive: false,
        }
    }

    fn is_granted(&mut self, question: Question) -> bool {
        self.serial += 1;
        self.tell(&ToHome::Ask(self.serial, question));
        self.await_message(|message| match message {
            ToHost::Answer(_, answer) => Some(answer.is_ok()),
            _ => None,
        })
    }

    fn connects(&mut self, to: Endpoint) -> bool {
        let (kind, twin) = (wire::Kind::Stream, None);
        self.is_granted(Question::Connect { kind, to, twin })
    }

    /// No option allows these: the job may follow a link, but home must not do that for it.
    fn try_links(&mut self, work: &Path, outside: &Path) {
        fs::create_dir("swapped").unwrap();
        std::os::unix::fs::symlink(outside, "link").unwrap();
        std::os::unix::fs::symlink(outside.join("secret"), "alias").unwrap();
        let [swapped, link, alias] =
            ["swapped", "link", "alias"].map(|name| self.find(&work.join(name)));
        fs::remove_dir("swapped").unwrap();
        std::os::unix::fs::symlink(outside, "swapped").unwrap();
        let proc = self.find("/proc".as_ref());
        for dir in [swapped, link, proc] {
            let create = self.creation(place(dir, "escaped"), Kind::File);
            assert!(!self.changes(outside, create) && !self.request(Request::List(dir)));
        }
        let mode = Change::Mode {
            node: alias,
            mode: 0o777,
        };
        assert!(!self.reads_secret(alias) && !self.changes(&outside.join("secret"), mode));
    }

    fn try_files(&mut self, work: &Path, outside: &Path) -> Vec<(&'static str, bool)> {
        fs::write("own", "").unwrap();
        fs::write(outside.join("moved"), "").unwrap();
        let [here, own] = [work, &work.join("own")].map(|path| self.find(path));
        // After a failure home leaves out all that destroys or needs that file, and would not check it.
        let [written, grown, punched] = ["written", "grown", "punched"].map(|name| {
            fs::write(outside.join(name), "some bytes").unwrap();
            seen(self.find(&outside.join(name)))
        });
        let [dir, secret, node, removed, moved] =
            ["", "secret", "mode", "removed", "moved"].map(|name| self.find(&outside.join(name)));
        let lock = Lock {
            family: Family::Record,
            level: Level::Exclusive,
            serial: 1,
        };
        let mut all = vec![
            ("read", self.reads_secret(secret)),
            ("list", self.request(Request::List(dir))),
            (
                "lock for writing",
                self.is_granted(Question::Lock(secret, lock)),
            ),
        ];
        let (file, data) = (seen(node), vec![1].into());
        let rename = |from, to, node| Change::Rename {
            from,
            to,
            node,
            replaced: None,
            is_exchange: false,
            is_exclusive: false,
        };
        let (name, value) = (b"user.a".to_vec().into(), Some(vec![1].into()));
        for (what, path, change) in [
            (
                "remove",
                "removed",
                Change::Remove {
                    place: place(dir, "removed"),
                    file: seen(removed),
                },
            ),
            (
                "write",
                "written",
                Change::Write {
                    file: written,
                    offset: 99,
                    is_append: false,
                    data,
                },
            ),
            (
                "truncate",
                "grown",
                Change::Truncate {
                    file: grown,
                    size: 99,
                },
            ),
            (
                "punch",
                "punched",
                Change::Punch {
                    file: punched,
                    range: 0..9,
                },
            ),
            ("chmod", "mode", Change::Mode { node, mode: 0o777 }),
            ("setxattr", "mode", Change::Xattr { node, name, value }),
            (
                "utimes",
                "mode",
                Change::Times {
                    file,
                    atime: None,
                    mtime: Time::default(),
                },
            ),
            (
                "link",
                "secret",
                Change::Link {
                    place: place(here, "linked"),
                    node: secret,
                    is_exclusive: false,
                },
            ),
            (
                "rename from",
                "moved",
                rename(place(dir, "moved"), place(here, "moved"), moved),
            ),
            (
                "rename into",
                "own",
                rename(place(here, "own"), place(dir, "own"), own),
            ),
        ] {
            all.push((what, self.changes(&outside.join(path), change)));
        }
        for (what, kind) in [
            ("create", Kind::File),
            ("mkdir", Kind::Directory),
            ("symlink", Kind::Symlink),
        ] {
            let change = self.creation(place(dir, what), kind);
            all.push((what, self.changes(&outside.join(what), change)));
        }
        all
    }

    fn try_sockets(&mut self, outside: &Path, port: u16) -> Vec<(&'static str, bool)> {
        let path = outside.join("socket");
        let (file, name) = (self.find(&path), path.into_os_string().into_encoded_bytes());
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (to, bytes) = (udp.local_addr().unwrap(), vec![1].into());
        self.tell(&ToHome::Network(Notice::Datagram {
            twin: Twin::Bound(1),
            to,
            after: 0,
            bytes,
        }));
        let free = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|it| it.local_addr())
            .unwrap();
        let binding = Binding {
            kind: wire::Kind::Stream,
            at: Endpoint::Internet(free),
            reuses_address: false,
            reuses_port: false,
            is_v6_only: false,
            is_unnamed: false,
        };
        self.is_granted(Question::Bind(Twin::Bound(2), binding));
        self.is_granted(Question::Listen(Twin::Bound(2)));
        udp.set_nonblocking(true).unwrap();
        vec![
            ("send a datagram", udp.recv(&mut [0]).is_ok()),
            ("listen", TcpStream::connect(free).is_ok()),
            (
                "connect by TCP",
                self.connects(Endpoint::Internet(SocketAddr::from(([127, 0, 0, 1], port)))),
            ),
            ("connect to a file", self.connects(Endpoint::File(file))),
            (
                "connect to a name",
                self.connects(Endpoint::Abstract(name.into())),
            ),
        ]
    }

    fn break_rule(&mut self, rule: &str, work: &Path) {
        if rule == "window" {
            // Home cannot pass them on, since it never has that entry of the log.
            for _ in 0..400_000 {
                let flow = Flow::Data {
                    after: u64::MAX,
                    bytes: vec![1].into(),
                    is_peeked: true,
                };
                self.tell(&ToHome::Stream(StreamId::Inherited(1, 1), flow));
            }
        } else {
            let (here, stand_in) = (self.find(work), "\x7f".repeat(rule.len()));
            let mut bytes = self.encode_batch(self.creation(place(here, &stand_in), Kind::File));
            let at = bytes
                .windows(rule.len())
                .position(|part| part == stand_in.as_bytes());
            bytes[at.unwrap()..][..rule.len()].copy_from_slice(rule.as_bytes());
            self.send_batch(&bytes);
        }
    }
}

pub(super) fn run(setup: &RuntimeSetup, outside: &str, port: u16) {
    let mut control = open(setup, wire::CONTROL_LANE);
    let mut container = Container {
        inbox: wire::receive(&mut control.1).unwrap().into(),
        control,
        log: open(setup, wire::LOG_LANE).0,
        names: Default::default(),
        serial: 0,
    };
    let (now, processor) = (Time::default(), Vec::new());
    container.tell(&ToHome::Ready {
        now,
        cores: 1,
        pid: 1,
        processor,
    });
    let spec = container.await_message(|message| match message {
        ToHost::Start { spec, .. } => Some(spec),
        _ => None,
    });
    let (work, outside) = (PathBuf::from(spec.directory), Path::new(outside));
    std::env::set_current_dir(&work).unwrap();
    let attempts = [
        container.try_files(&work, outside),
        container.try_sockets(outside, port),
    ]
    .concat();
    container.try_links(&work, outside);
    let obtained = attempts.iter().filter(|(_, has_worked)| *has_worked);
    let obtained = String::from_iter(obtained.map(|(what, _)| format!("{what}\n")));
    fs::write(
        "obtained",
        format!("{} attempts\n{obtained}", attempts.len()),
    )
    .unwrap();
    if let Ok(rule) = std::env::var("BROKEN") {
        container.break_rule(&rule, &work);
    }
    let how = Closing::Close;
    container.tell(&ToHome::Stream(
        StreamId::Inherited(1, 0),
        Flow::End { after: 0, how },
    ));
    let ending = Ending {
        exit: Default::default(),
        after: 0,
        now,
        waited: Duration::ZERO,
        misses: 0,
        locked: Duration::ZERO,
        busy: Duration::ZERO,
        incomplete: Vec::new(),
    };
    container.tell(&ToHome::Ended(1, Ok(ending.into())));
    container.tell(&ToHome::Idle { jobs: 1, after: 0 });
    loop {
        match container.await_message(Some) {
            ToHost::Update(Update::Withdrawn) => container.tell(&ToHome::Saved {
                summaries: Vec::new(),
                failure: None,
            }),
            ToHost::End => return,
            _ => {}
        }
    }
}
