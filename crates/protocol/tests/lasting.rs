//! Lanes go on when their TCP connections are lost, with everything that was under way on them.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use protocol::{Kind, Lane, LaneError, LastingLanes, Receiver, Secret, Sender};

/// Size of each buffer for a connection.
const ROOM_BYTES: usize = 100_000;
/// Frames that are answered.
const FRAMES: u64 = 100;
/// Frames that are sent unasked with each answer.
const ASIDE: u64 = 3;

/// Numbers without a pattern, the same in each run.
struct Noise(u64);

impl Noise {
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }
}

/// The connection, with about as much room in the kernel as on the way to another machine.
fn narrow(stream: TcpStream) -> TcpStream {
    setsockopt(&stream, sockopt::SndBuf, &ROOM_BYTES).expect("a socket option");
    setsockopt(&stream, sockopt::RcvBuf, &ROOM_BYTES).expect("a socket option");
    stream
}

/// Passes connections on to `server`, and resets each after so many bytes, in turn, of which the
/// last are lost. Returns its address and how many it has reset.
fn unreliable_way_to(
    server: SocketAddr,
    mut lives: impl Iterator<Item = u64> + Send + 'static,
) -> (SocketAddr, Arc<AtomicU64>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let address = listener.local_addr().expect("its address");
    let resets = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&resets);
    thread::spawn(move || {
        for client in listener.incoming() {
            let ends = [
                client.expect("a connection"),
                TcpStream::connect(server).expect("a connection"),
            ];
            let ends = ends.map(narrow);
            let bytes = lives.next().unwrap_or(i64::MAX as u64);
            let left = Arc::new(AtomicI64::new(bytes as i64));
            for from in [0, 1] {
                let [from, to] = [from, 1 - from].map(|end| ends[end].try_clone().expect("a copy"));
                let (left, counted) = (Arc::clone(&left), Arc::clone(&counted));
                thread::spawn(move || pass(from, to, &left, &counted));
            }
        }
    });
    (address, resets)
}

/// Passes bytes on until `left` are used up. Then both ends are closed, with a reset.
fn pass(mut from: TcpStream, mut to: TcpStream, left: &AtomicI64, resets: &AtomicU64) {
    const LOOK_EVERY: Duration = Duration::from_millis(5);
    from.set_read_timeout(Some(LOOK_EVERY)).expect("a timeout");
    from.set_write_timeout(Some(LOOK_EVERY)).expect("a timeout");
    let mut part = [0; 10_000];
    loop {
        if left.load(Ordering::SeqCst) < 0 {
            return;
        }
        let bytes = match from.read(&mut part) {
            Ok(0) => return drop(to.shutdown(Shutdown::Write)),
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Err(_) => return,
        };
        if left.fetch_sub(bytes as i64, Ordering::SeqCst) < bytes as i64 {
            for end in [&from, &to] {
                let at_once = libc::linger {
                    l_onoff: 1,
                    l_linger: 0,
                };
                // Fails only if the connection is gone already.
                let _ = setsockopt(end, sockopt::Linger, &at_once);
            }
            resets.fetch_add(1, Ordering::SeqCst);
            return;
        }
        let mut rest = &part[..bytes];
        while !rest.is_empty() {
            match to.write(rest) {
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if left.load(Ordering::SeqCst) < 0 {
                        return;
                    }
                }
                Err(_) => return,
            }
        }
    }
}

/// Accepts lanes, and gives each one out once.
fn serve(secret: &Secret) -> (SocketAddr, mpsc::Receiver<(Sender, Receiver)>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
    let address = listener.local_addr().expect("its address");
    let (give, given) = mpsc::channel();
    let secret = secret.clone();
    thread::spawn(move || {
        let open: Arc<LastingLanes> = Arc::default();
        for stream in listener.incoming() {
            let (open, secret, give) = (Arc::clone(&open), secret.clone(), give.clone());
            thread::spawn(move || {
                // Fails if the connection was reset meanwhile.
                let accepted = Lane::accept(narrow(stream.expect("a connection")), &secret);
                let Ok(lane) = accepted.and_then(|lane| lane.last(&open)) else {
                    return;
                };
                let (sender, mut receiver) = lane.split().expect("both halves");
                let Ok(first) = receiver.recv() else {
                    return;
                };
                let (kind, request, payload) = (first.kind, first.request, first.payload.to_vec());
                if kind != Kind::Resume {
                    return give.send((sender, receiver)).expect("a test");
                }
                let _ = open.resume((sender, receiver), request, &payload);
            });
        }
    });
    (address, given)
}

/// A lane that connects again by the same way.
fn connect(way: SocketAddr, secret: &Secret) -> Lane {
    let secret = secret.clone();
    let again = move || {
        let stream = TcpStream::connect(way).expect("a connection");
        Lane::over(narrow(stream), &secret)
    };
    // An attempt may be cut short.
    let again = move || (0..100).find_map(|_| again().ok()).ok_or(LaneError::Silent);
    let lane = again().expect("a lane");
    lane.last_by(Arc::new(again), &Arc::default())
        .expect("a lasting lane")
}

/// The content of a frame, which tells its number.
fn content(number: u64) -> Vec<u8> {
    let mut noise = Noise(number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let bytes = match number % 10 {
        0 => 300_000,
        _ => noise.below(3000),
    };
    let mut content = number.to_le_bytes().to_vec();
    content.extend((0..bytes).map(|at| (at ^ number) as u8));
    content
}

fn send(sender: &mut Sender, kind: Kind, number: u64) -> Result<(), LaneError> {
    sender.begin().extend(content(number));
    sender.send(kind, number)
}

#[test]
fn each_frame_arrives_once_whatever_happens_to_the_connections() {
    let secret = Secret::random().expect("a secret");
    let (server, accepted) = serve(&secret);
    let mut noise = Noise(0x2545_f491_4f6c_dd1d);
    // Some connections are lost while they are made.
    let lives = std::iter::repeat_with(move || match noise.below(5) {
        0 => noise.below(2 * HANDSHAKE),
        _ => 50_000 + noise.below(400_000),
    });
    let lives = std::iter::once(100_000).chain(lives);
    let (way, resets) = unreliable_way_to(server, lives);
    let lane = connect(way, &secret);
    let (mut sender, mut receiver) = lane.split().expect("both halves");
    sender.send(Kind::Bind, 0).expect("a first frame");
    let (mut answers, mut requests) = accepted.recv().expect("a lane");
    let home = thread::spawn(move || {
        for number in 1..=FRAMES {
            let frame = requests.recv().expect("a request");
            assert_eq!((frame.kind, frame.request), (Kind::Call, number));
            assert!(frame.payload == content(number), "request {number}");
            for aside in 0..ASIDE {
                send(&mut answers, Kind::Updates, number * ASIDE + aside).expect("a lane");
            }
            send(&mut answers, Kind::Result, number).expect("a lane");
        }
        // The client closes the lane, and that is its end.
        assert!(requests.recv().is_err());
    });
    for number in 1..=FRAMES {
        send(&mut sender, Kind::Call, number).expect("a lane");
        for aside in 0..ASIDE {
            let frame = receiver.recv().expect("a frame aside");
            assert_eq!(frame.request, number * ASIDE + aside);
            assert!(frame.payload == content(frame.request));
        }
        let answer = receiver.recv().expect("an answer");
        assert_eq!((answer.kind, answer.request), (Kind::Result, number));
        assert!(answer.payload == content(number), "answer {number}");
    }
    assert!(resets.load(Ordering::SeqCst) > 5, "{resets:?}");
    drop((sender, receiver));
    home.join().expect("no panic");
}

/// As home sends files ahead while the guest writes: one end sends first, the other one reads at any
/// time.
#[test]
fn much_under_way_in_both_directions_goes_on() {
    const LARGE: usize = 2 << 20;
    const EACH: u64 = 6;
    let secret = Secret::random().expect("a secret");
    let (server, accepted) = serve(&secret);
    let made = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&made);
    let lives = std::iter::repeat_with(move || {
        counted.fetch_add(1, Ordering::SeqCst);
        5_000_000
    });
    let (way, resets) = unreliable_way_to(server, lives);
    let (mut sender, mut receiver) = connect(way, &secret).split().expect("both halves");
    sender.send(Kind::Bind, 0).expect("a first frame");
    let (mut pushes, mut calls) = accepted.recv().expect("a lane");
    let home = thread::spawn(move || {
        let (mut pushed, mut received) = (0, 0);
        while pushed < EACH || received < EACH || pushes.has_rest() {
            let is_stuck = pushes.has_rest();
            let waits = is_stuck || pushed == EACH;
            if calls.ready(waits, is_stuck).expect("a lane") {
                assert_eq!(calls.recv().expect("a call").request, received);
                received += 1;
            } else if is_stuck {
                pushes.send_rest().expect("a lane");
            } else if pushed < EACH {
                pushes.begin().resize(LARGE, 1);
                pushes.send_some(Kind::Updates, pushed).expect("a lane");
                pushed += 1;
            }
        }
        (pushes, calls)
    });
    for number in 0..EACH {
        sender.begin().resize(LARGE, 2);
        sender.send(Kind::Call, number).expect("a lane");
    }
    for number in 0..EACH {
        assert_eq!(receiver.recv().expect("a frame").request, number);
    }
    // None was given up because neither end read.
    let resets = resets.load(Ordering::SeqCst);
    assert!(resets > 2 && made.load(Ordering::SeqCst) <= resets + 1);
    drop(home.join().expect("no panic"));
}

/// Bytes of a handshake, both ways, and of an empty frame.
const HANDSHAKE: u64 = 2 * (56 + EMPTY);
const EMPTY: u64 = 44;

#[test]
fn a_connection_that_is_lost_in_its_handshake_ends_no_lane() {
    let secret = Secret::random().expect("a secret");
    let (server, accepted) = serve(&secret);
    // The second one is lost when the client has sent its proof.
    let lives = [HANDSHAKE + EMPTY, 2 * 56 + 20];
    let (way, resets) = unreliable_way_to(server, lives.into_iter());
    let (mut sender, mut receiver) = connect(way, &secret).split().expect("both halves");
    sender.send(Kind::Bind, 0).expect("a first frame");
    let (mut answers, _requests) = accepted.recv().expect("a lane");
    answers.send(Kind::Result, 1).expect("a lane");
    assert_eq!(receiver.recv().expect("an answer").request, 1);
    assert_eq!(resets.load(Ordering::SeqCst), 2);
}

#[test]
fn another_connection_is_no_frame() {
    let secret = Secret::random().expect("a secret");
    let (server, accepted) = serve(&secret);
    let (way, _) = unreliable_way_to(server, [HANDSHAKE + EMPTY].into_iter());
    let (mut sender, mut receiver) = connect(way, &secret).split().expect("both halves");
    sender.send(Kind::Bind, 0).expect("a first frame");
    let (mut answers, requests) = accepted.recv().expect("a lane");
    answers.send(Kind::Result, 1).expect("a lane");
    assert_eq!(receiver.recv().expect("an answer").request, 1);
    // Whoever has something to send would wait for a frame that does not come.
    assert!(!requests.ready(false, false).expect("an answer"));
    sender.send(Kind::Call, 2).expect("a lane");
    assert!(requests.ready(true, false).expect("an answer"));
}

#[test]
fn a_lane_that_is_closed_stays_closed() {
    let secret = Secret::random().expect("a secret");
    let (server, accepted) = serve(&secret);
    for by_client in [true, false] {
        let lane = connect(server, &secret);
        let closer = lane.shutdown_handle().expect("a handle");
        let (mut sender, mut receiver) = lane.split().expect("both halves");
        sender.send(Kind::Bind, 0).expect("a first frame");
        let (answers, mut requests) = accepted.recv().expect("a lane");
        let waits = thread::spawn(move || requests.recv().map(|frame| frame.kind));
        thread::sleep(Duration::from_millis(20));
        if by_client {
            closer.close();
            assert!(matches!(
                waits.join().expect("no panic"),
                Err(LaneError::Closed)
            ));
            assert!(receiver.recv().is_err());
        } else {
            drop(sender);
            drop(receiver);
            assert!(waits.join().expect("no panic").is_err());
        }
        drop(answers);
    }
}

#[test]
fn the_last_frame_and_the_end_of_a_dropped_lane_outlast_its_connection() {
    let secret = Secret::random().expect("a secret");
    let (server, accepted) = serve(&secret);
    for by_client in [true, false] {
        let (way, resets) = unreliable_way_to(server, [HANDSHAKE + EMPTY].into_iter());
        let mut client = connect(way, &secret).split().expect("both halves");
        client.0.send(Kind::Bind, 0).expect("a first frame");
        let server = accepted.recv().expect("a lane");
        let (mut leaving, mut staying) = if by_client {
            (client, server)
        } else {
            (server, client)
        };
        send(&mut leaving.0, Kind::Call, 7).expect("a lane");
        drop(leaving);
        assert_eq!(staying.1.recv().expect("a frame").payload, content(7));
        assert!(matches!(staying.1.recv(), Err(LaneError::Closed)));
        assert_eq!(resets.load(Ordering::SeqCst), 1);
    }
}
