//! Tests: a host that knows the job's secret and sends nonsense loses its lane,
//! and the job goes on.

use std::fs::File;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use image::deputy::GEOMETRY;
use image::process_state::mapped_files::{FileIdentity, Mappable};
use node::api::job_setup::Setup;
use protocol::messages::batch;
use protocol::messages::calls::GONE;
use protocol::messages::control::BodyId;
use protocol::messages::control::{ToHome, ToHost};
use protocol::{Kind, Lane, LaneError};
use sys::ready::Bell;
use sys::window::Window;
use sys::{memfd, pidfd};
use vfs::messages::{Need, Op, Want};

use crate::files::mapped_files::Mapped;
use crate::hosts::Host;
use crate::hosts::open_lanes::LANES_MAX;
use crate::inbox::Order;
use crate::job::Job;
use crate::lanes::{accept, attend};
use crate::process::deputy::{Deputy, DeputyThread, Place};

/// A thread with a window, which no deputy serves: what is refused, is refused
/// before it gets there.
pub(super) const BOUND: i32 = 4711;

/// Requests of a host.
const REQUESTS: [Kind; 6] = [
    Kind::Call,
    Kind::Exec,
    Kind::Fork,
    Kind::FetchImage,
    Kind::DescribeFile,
    Kind::FetchFile,
];

/// Longest time until something happens that will.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A job and one of its hosts.
pub(super) struct Served {
    pub(super) job: Arc<Job>,
    host: Arc<Host>,
}

pub(super) fn job() -> Served {
    job_with(None, LANES_MAX)
}

/// `files_max`: how many files guests may map.
fn job_with(files_max: Option<u64>, lanes_max: usize) -> Served {
    let setup = Setup {
        target: 0,
        node: 2,
        nodes: 2,
        memory_per_node: None,
        cluster: None,
        best: false,
        spares_home: false,
        shuffle_ms: None,
        move_at: Vec::new(),
        jobs: None,
        tasks: None,
        first_reason: None,
        seed: 0,
        allowed: None,
        kept: Default::default(),
        log: None,
        verbose: false,
        figures: false,
        stats: None,
        report: false,
        timeline: None,
        post_copy: false,
        pre_copy: false,
        later_min: None,
        restart: None,
        keeps_ids: false,
        processor: None,
        exceeds_home: false,
        host_timeout_s: None,
        checkpoint: None,
        read_ahead: true,
        path_cache: true,
        write_behind: true,
        survive: false,
        audience: Default::default(),
        quiet: false,
        waited_us: 0,
        sharers: None,
        command: Vec::new(),
        programs: String::new(),
        confinement: None,
    };
    let mut job = Job::new(setup, Bell::new().expect("a bell"), None, None, attend);
    if let Some(files_max) = files_max {
        let shared = &job.mapped.shared;
        let mapped = Mapped::at_most(files_max, &job.digests, &job.inbox, shared);
        job.mapped = Arc::new(mapped);
    }
    let job = Arc::new(job);
    let host = host(&job, 1, lanes_max);
    let me = std::process::id() as i32;
    let file = memfd::create(c"window").expect("a memfd");
    let window = Window::create(&file, GEOMETRY).expect("a window");
    let mailbox = window.take_mailbox().expect("a mailbox");
    let place = Place {
        window,
        address: 1 << 32,
    };
    let pidfd = pidfd::open(me).expect("a pidfd");
    let deputy = Arc::new(Deputy::new(
        BodyId { pid: me, number: 0 },
        &host,
        pidfd,
        vec![place.clone()],
        &job.write_errors,
    ));
    let bound = Arc::new(DeputyThread::new(BOUND, deputy, place, mailbox));
    job.deputies.insert(&bound);
    Served { job, host }
}

/// A host on node 2, whose lanes are taken.
fn host(job: &Arc<Job>, number: u64, lanes_max: usize) -> Arc<Host> {
    let host = Arc::new(Host::new(2, &job.hosts.nodes, number).expect("a host"));
    let (accepting, of) = (Arc::clone(job), Arc::clone(&host));
    thread::spawn(move || accept(&accepting, &of, lanes_max));
    host
}

fn connect(host: &Host) -> Lane {
    Lane::connect(host.address().expect("an address"), &host.secret).expect("a lane")
}

fn send(lane: &mut Lane, kind: Kind, payload: &[u8]) -> Result<(), LaneError> {
    send_as(lane, kind, 1, payload)
}

fn send_as(lane: &mut Lane, kind: Kind, request: u64, payload: &[u8]) -> Result<(), LaneError> {
    lane.begin().extend_from_slice(payload);
    lane.send(kind, request)
}

/// A lane bound to thread `tid`.
fn bind(host: &Host, tid: i32) -> Lane {
    let mut lane = connect(host);
    send_as(&mut lane, Kind::Bind, 0, &tid.to_le_bytes()).expect("a bind");
    lane
}

/// Asks about no thread: whether it is said that there is none.
fn is_answered(lane: &mut Lane, kind: Kind, request: u64) -> bool {
    let sent = send_as(lane, kind, request, &[]);
    match sent.and_then(|()| lane.recv()) {
        Ok(answer) => {
            assert_eq!(answer.request, request);
            assert_eq!(answer.payload[..8], GONE.to_le_bytes());
            true
        }
        Err(_) => false,
    }
}

/// The job serves a lane that behaves.
fn assert_serves(host: &Host) {
    assert!(is_answered(&mut bind(host, 0), Kind::Call, 1));
}

/// Bytes without pattern, the same in each run.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        // Small numbers are more dangerous than large ones.
        if state & 0x300 == 0 {
            state as u8
        } else {
            (state & 3) as u8
        }
    };
    std::iter::repeat_with(next).take(length).collect()
}

#[test]
fn malformed_requests_lose_the_lane_only() {
    let Served { host, .. } = job();
    for kind in REQUESTS {
        for (seed, length) in [0, 1, 3, 4, 31, 32, 39, 71, 72, 73, 96, 4096, 1 << 20]
            .iter()
            .enumerate()
        {
            let mut lane = connect(&host);
            send(&mut lane, Kind::Bind, &BOUND.to_le_bytes()).expect("a bind");
            // Too short to be complete, or with lengths that do not fit: a call
            // is never executed, since nobody would answer it.
            let payload = noise(seed as u64 + 1, *length);
            if send(&mut lane, kind, &payload).is_ok() {
                // Closed, or an answer that says no.
                let _ = lane.recv();
            }
        }
    }
    assert_serves(&host);
}

#[test]
fn answers_as_requests_lose_the_lane() {
    let Served { host, .. } = job();
    for kind in [
        Kind::Result,
        Kind::Error,
        Kind::ImagePart,
        Kind::FilePart,
        Kind::Updates,
        Kind::Granted,
        Kind::Ask,
    ] {
        for bound in [0, BOUND] {
            let mut lane = connect(&host);
            send(&mut lane, Kind::Bind, &bound.to_le_bytes()).expect("a bind");
            send(&mut lane, kind, b"nonsense").expect("a frame");
            if bound == BOUND {
                assert!(lane.recv().is_err(), "{kind:?}");
            }
        }
        let mut first = connect(&host);
        send(&mut first, kind, b"nonsense").expect("a frame");
        assert!(first.recv().is_err(), "{kind:?} as the first frame");
    }
    assert_serves(&host);
}

#[test]
fn a_log_reaches_no_file_that_was_not_delegated() {
    let want = Op::Want(Want {
        path: b"/etc/passwd".into(),
        need: Need::Open,
    });
    let read = |bytes| Op::Read {
        pid: BOUND,
        id: 1,
        offset: u64::MAX,
        bytes,
    };
    for last in [want, read(u64::MAX)] {
        let Served { host, .. } = job();
        let (mut log, mut updates) = connect(&host).split().expect("a lane");
        log.send(Kind::Log, 0).expect("a frame");
        let write = Op::Write {
            pid: BOUND,
            fd: 0,
            offset: None,
            data: vec![1],
        };
        batch::send(
            &mut log,
            Kind::Log,
            0,
            &[read(1), Op::Forget(1), write, last],
        )
        .expect("a log");
        assert!(updates.recv().is_err());
        assert!(!host.outbox.await_applied(4));
        assert_serves(&host);
    }
}

/// The control lane of a host that takes guests from then on.
fn control(host: &Host) -> Lane {
    let mut control = connect(host);
    let ready = ToHome::Ready {
        node: 2,
        pid: 1,
        post_copy: true,
        shares_pages: true,
        processor: Default::default(),
        cpus: Default::default(),
    };
    protocol::messages::control::encode(&ready, control.begin()).expect("a message");
    control.send(Kind::Control, 0).expect("a frame");
    host.await_start(TIMEOUT);
    control
}

#[test]
fn files_go_ahead_once_and_to_their_host_only() {
    let Served { job, host } = job();
    let mut control = control(&host);
    let file = Arc::new(File::open("/proc/self/exe").expect("a program"));
    let identity = FileIdentity::of(&file, &job.digests).expect("a digest");
    let send = {
        let (job, host, identity) = (Arc::clone(&job), Arc::clone(&host), identity.clone());
        move || job.files_ahead.send(5, vec![(identity, file)], &host)
    };
    let sending = thread::spawn(send);
    let told = control.recv().expect("a message");
    let told: ToHost = protocol::messages::control::decode(told.payload).expect("a message");
    assert_eq!(told, ToHost::Files { number: 5 });
    let open = |host: &Host, number: u64| {
        let mut lane = connect(host);
        send_as(&mut lane, Kind::Files, 1, &number.to_le_bytes()).expect("a frame");
        lane
    };
    assert!(open(&host, 4).recv().is_err());
    assert!(
        open(&super::hostile_host::host(&job, 2, LANES_MAX), 5)
            .recv()
            .is_err()
    );
    let mut lane = open(&host, 5);
    let described = lane.recv().expect("a file");
    let (described, _is_private): (FileIdentity, bool) =
        protocol::messages::control::decode(described.payload).expect("a file");
    assert_eq!(described, identity);
    assert!(lane.recv().expect("an end").payload.is_empty());
    assert!(open(&host, 5).recv().is_err());
    let mut fetch = |digest: &[u8; 32], offset: u64| {
        let bytes = protocol::messages::file_parts::PART_BYTES_MAX;
        let request = [&digest[..], &offset.to_le_bytes(), &bytes.to_le_bytes()].concat();
        send_as(&mut lane, Kind::FetchFile, 2, &request).expect("a request");
        lane.recv().map(|frame| frame.payload.len() as u64)
    };
    let mut offset = 0;
    while offset < identity.bytes {
        offset += fetch(&identity.digest, offset).expect("a part");
    }
    assert!(!sending.is_finished());
    assert!(fetch(&[0; 32], 0).is_err());
    sending.join().expect("no panic");
}

#[test]
fn nonsense_on_the_control_lane_is_the_loss_of_the_host() {
    let Served { job, host } = job();
    let mut control = control(&host);
    // Served only after the first: the second control lane is refused.
    assert_serves(&host);
    for bytes in [&b""[..], &[0xff; 64]] {
        let mut other = connect(&host);
        send(&mut other, Kind::Control, bytes).expect("a frame");
        assert!(other.recv().is_err());
    }
    send(&mut control, Kind::Control, &[0xff; 4096]).expect("a frame");
    let lost = || {
        job.inbox
            .take()
            .iter()
            .any(|order| matches!(order, Order::HostLost { .. }))
    };
    let deadline = Instant::now() + TIMEOUT;
    while !lost() {
        assert!(Instant::now() < deadline, "nothing was lost");
        thread::yield_now();
    }
    // The host takes no more lanes; those of others continue.
    let address = host.address().expect("an address");
    while Lane::connect(address, &host.secret).is_ok() {
        assert!(Instant::now() < deadline, "a lost host is served");
    }
    assert_serves(&super::hostile_host::host(&job, 2, LANES_MAX));
}

#[test]
fn no_more_lanes_than_a_job_may_have() {
    let Served { host, .. } = job_with(None, 2);
    // A connection without the secret does not count.
    let address = host.address().expect("an address");
    let strangers = [(); 4].map(|()| TcpStream::connect(address).expect("a connection"));
    let mut lanes = [(); 2].map(|()| bind(&host, 0));
    for lane in &mut lanes {
        assert!(is_answered(lane, Kind::Call, 1));
    }
    // The connection may be closed before it is used.
    let is_served = || {
        let mut lane = connect(&host);
        let bound = send_as(&mut lane, Kind::Bind, 0, &0i32.to_le_bytes());
        bound.is_ok() && is_answered(&mut lane, Kind::Call, 1)
    };
    for _ in 0..3 {
        assert!(!is_served());
    }
    for lane in &mut lanes {
        assert!(is_answered(lane, Kind::Call, 2));
    }
    let [first, _second] = lanes;
    drop(first);
    let deadline = Instant::now() + TIMEOUT;
    while !is_served() {
        assert!(
            Instant::now() < deadline,
            "the place of a closed lane stays taken"
        );
        thread::yield_now();
    }
    drop(strangers);
}

#[test]
fn requests_that_come_again_lose_the_lane() {
    let Served { host, .. } = job();
    for kind in REQUESTS {
        for again in [7, 6, 0] {
            let mut lane = bind(&host, 0);
            assert!(is_answered(&mut lane, kind, 7), "{kind:?}");
            assert!(!is_answered(&mut lane, kind, again), "{kind:?} {again}");
        }
        let mut lane = bind(&host, 0);
        assert!(is_answered(&mut lane, kind, 7), "{kind:?}");
        assert!(is_answered(&mut lane, kind, 9), "{kind:?} after a gap");
        // The lane counts, whatever thread it is bound to.
        send_as(&mut lane, Kind::Bind, 0, &0i32.to_le_bytes()).expect("a bind");
        assert!(!is_answered(&mut lane, kind, 9), "{kind:?} after a bind");
        assert!(!is_answered(&mut bind(&host, 0), kind, 0), "{kind:?} 0");
    }
    // In parts, all of one number.
    let mut lane = bind(&host, 0);
    for _ in 0..2 {
        send_as(&mut lane, Kind::Part, 3, b"part").expect("a part");
    }
    assert!(is_answered(&mut lane, Kind::Exec, 3));
    assert!(!is_answered(&mut lane, Kind::Exec, 3));
    // Of a thread that there is.
    let mut lane = bind(&host, BOUND);
    assert_eq!(describe(&mut lane, 1, -1), Err(libc::EBADF));
    send_as(&mut lane, Kind::DescribeFile, 1, &[0xff; 5]).expect("a request");
    assert!(lane.recv().is_err());
    assert_serves(&host);
}

/// Asks how to map descriptor `fd` as it is now; an errno if that is impossible.
fn describe(lane: &mut Lane, request: u64, fd: i32) -> Result<Mappable, i32> {
    let mut payload = fd.to_le_bytes().to_vec();
    payload.push(4);
    send_as(lane, Kind::DescribeFile, request, &payload).expect("a request");
    let answer = lane.recv().expect("an answer");
    assert_eq!(answer.kind, Kind::FileDescribed);
    protocol::messages::control::decode(answer.payload).expect("what is to be done")
}

#[test]
fn no_more_files_than_are_allowed_are_remembered() {
    let Served { job, host } = job_with(Some(2), LANES_MAX);
    let files = [(); 3].map(|()| memfd::create(c"mapped").expect("a memfd"));
    let mut lane = bind(&host, BOUND);
    let mut request = 0;
    let mut is_kept = |index: usize| {
        request += 1;
        match describe(&mut lane, request, files[index].as_raw_fd()) {
            Ok(Mappable::Copied { .. }) => true,
            Ok(Mappable::AtHome(why)) => {
                assert!(why.to_string().contains("too many"), "{why}");
                false
            }
            other => panic!("{other:?}"),
        }
    };
    // A file that is retained already does not count again.
    let kept: Vec<bool> = [0, 1, 2, 0, 1, 2].map(&mut is_kept).to_vec();
    assert_eq!(kept, [true, true, false, true, true, false]);
    job.mapped.release_of(std::process::id() as i32);
    assert!(is_kept(2));
    assert_serves(&host);
}

/// Threads and guests of one host are refused to another, although both belong to the same job.
#[test]
fn a_host_has_nothing_to_say_about_guests_of_another() {
    let Served { job, host } = job();
    let other = super::hostile_host::host(&job, 2, LANES_MAX);
    let mut own = bind(&host, BOUND);
    assert_eq!(describe(&mut own, 1, -1), Err(libc::EBADF));
    // As if there were no such thread.
    for kind in REQUESTS {
        assert!(is_answered(&mut bind(&other, BOUND), kind, 1), "{kind:?}");
    }
    // One secret opens no lane of the other.
    let address = other.address().expect("an address");
    assert!(Lane::connect(address, &host.secret).is_err());
    assert_serves(&host);
    assert_serves(&other);
}
