//! One end of a tunnel: it forwards TCP connections on loopback to the other end's daemon, and the other way round.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::ensure;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use protocol::messages::control::decode;
use sys::thread::lock;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::unix::pipe;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use super::Message;
use super::farewell::is_farewell;
use super::session::{CHUNK_BYTES, CREDIT_BYTES, Frame, Packet, Session, StreamId};

const PING_EVERY: Duration = Duration::from_secs(1);
/// Silence in which a ping has been missed.
pub(super) const DOUBT_AFTER: Duration = Duration::from_secs(2);
/// Number of [nudges](Tunnel::nudges), at growing intervals of at least the timer's millisecond.
const NUDGES: u32 = 5;
/// Most streams at once, as many as a job has lanes to a host.
const STREAMS_MAX: usize = 33 << 10;
/// Most bytes of all streams that have arrived and are not read.
const BUFFERED_BYTES_MAX: usize = 512 << 20;
/// What a frame counts as in addition to its data.
const FRAME_BYTES: usize = 64;

/// The standard input and output of one ssh session, at either end.
pub(super) struct Pipes {
    pub(super) input: BufReader<pipe::Receiver>,
    pub(super) output: pipe::Sender,
}

impl Pipes {
    /// Takes two pipes or sockets.
    pub(super) fn new(input: OwnedFd, output: OwnedFd) -> io::Result<Pipes> {
        for fd in [&input, &output] {
            fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        Ok(Pipes {
            input: BufReader::with_capacity(
                64 << 10,
                pipe::Receiver::from_owned_fd_unchecked(input)?,
            ),
            output: pipe::Sender::from_owned_fd_unchecked(output)?,
        })
    }
}

pub(super) struct Tunnel {
    state: Mutex<State>,
    /// Where connections of the other end lead.
    exit: SocketAddr,
    began: Instant,
    has_output: Notify,
    has_room: Notify,
    /// Whether a few packets are sent after any activity. The sshd of a jump host leaves Nagle's algorithm on, so it holds a
    /// call back until TCP has acknowledged what it has sent before: without a packet to ride on that takes 40 ms.
    pub(super) nudges: AtomicBool,
}

struct State {
    session: Session,
    /// Takes the data for each stream's connection, until its end.
    outlets: HashMap<StreamId, mpsc::UnboundedSender<Vec<u8>>>,
    streams: usize,
    buffered_bytes: usize,
    heard: Instant,
}

/// What a tunnel has for its daemon.
pub(super) enum Heard {
    Message(Message),
    /// The shortest of this connection, after each ping.
    RoundTrip(Duration),
}

impl Tunnel {
    pub(super) fn new(exit: SocketAddr) -> Arc<Tunnel> {
        let began = Instant::now();
        let state = State {
            session: Session::default(),
            outlets: HashMap::new(),
            streams: 0,
            buffered_bytes: 0,
            heard: began,
        };
        Arc::new(Tunnel {
            state: Mutex::new(state),
            exit,
            began,
            has_output: Notify::new(),
            has_room: Notify::new(),
            nudges: false.into(),
        })
    }

    pub(super) fn round_trip(&self) -> Duration {
        lock(&self.state)
            .session
            .window
            .round_trip
            .unwrap_or_default()
    }

    pub(super) fn tell(&self, message: Message) {
        self.send(Frame::Message(message));
    }

    fn send(&self, frame: Frame) {
        lock(&self.state).session.send(frame);
        self.has_output.notify_one();
    }

    /// Returns the time since something has arrived.
    pub(super) fn silent_for(&self) -> Duration {
        lock(&self.state).heard.elapsed()
    }

    /// Returns when nothing has arrived for this long.
    pub(super) async fn silence(&self, time: Duration) {
        loop {
            let left = time.saturating_sub(self.silent_for());
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left).await;
        }
    }

    /// Forwards the connections to `entrance` from now on. The two ends number theirs from another `first`, 0 or 1.
    pub(super) fn open(
        self: &Arc<Self>,
        entrance: std::net::TcpListener,
        first: StreamId,
    ) -> io::Result<()> {
        entrance.set_nonblocking(true)?;
        let (entrance, tunnel) = (TcpListener::from_std(entrance)?, Arc::clone(self));
        tokio::spawn(async move {
            for id in (first..StreamId::MAX).step_by(2) {
                match entrance.accept().await {
                    Ok((stream, _)) => _ = tokio::spawn(Arc::clone(&tunnel).forward(id, stream)),
                    // Out of descriptors, mostly: some may come free.
                    Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        });
        Ok(())
    }

    /// Forwards a new connection as soon as the other end is heard. Otherwise the attempts of a long outage would pile up.
    async fn forward(self: Arc<Self>, id: StreamId, stream: TcpStream) {
        let since = Instant::now();
        while self.silent_for() > DOUBT_AFTER {
            // Its client has given up by then, and so does not take the end for a refusal.
            if since.elapsed() > 2 * protocol::HANDSHAKE_TIMEOUT {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        if self.add_stream(id, async { Ok(stream) }) {
            self.send(Frame::Open(id));
        }
    }

    /// Starts the task of a stream. Returns `false` if there are too many.
    fn add_stream(
        self: &Arc<Self>,
        id: StreamId,
        stream: impl Future<Output = io::Result<TcpStream>> + Send + 'static,
    ) -> bool {
        let (outlet, mut arrived) = mpsc::unbounded_channel();
        let mut state = lock(&self.state);
        if state.streams >= STREAMS_MAX {
            return false;
        }
        state.streams += 1;
        state.outlets.insert(id, outlet);
        state.session.add_stream(id);
        let tunnel = Arc::clone(self);
        tokio::spawn(async move {
            match stream
                .await
                .and_then(|stream| stream.set_nodelay(true).map(|()| stream.into_split()))
            {
                Ok((from, to)) => {
                    _ = tokio::join!(
                        tunnel.read_stream(id, from),
                        tunnel.write_stream(id, to, &mut arrived)
                    )
                }
                Err(_) => [Frame::End(id), Frame::Reset(id)]
                    .into_iter()
                    .for_each(|frame| tunnel.send(frame)),
            }
            let mut state = lock(&tunnel.state);
            while let Ok(unread) = arrived.try_recv() {
                state.buffered_bytes -= unread.len() + FRAME_BYTES;
            }
            state.streams -= 1;
            state.outlets.remove(&id);
            state.session.remove_stream(id);
        });
        true
    }

    async fn read_stream(&self, id: StreamId, from: OwnedReadHalf) {
        while from.readable().await.is_ok() {
            let has_room = self.has_room.notified();
            let Some(room) = lock(&self.state).session.room(id) else {
                break;
            };
            if room == 0 {
                has_room.await;
                continue;
            }
            let mut data = Vec::with_capacity(room.min(CHUNK_BYTES));
            match from.try_read_buf(&mut data) {
                Ok(1..) => self.send(Frame::Data(id, data)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                _ => break,
            }
            // Lets the frame leave, and other streams have their turn.
            tokio::task::yield_now().await;
        }
        self.send(Frame::End(id));
    }

    async fn write_stream(
        &self,
        id: StreamId,
        mut to: OwnedWriteHalf,
        arrived: &mut mpsc::UnboundedReceiver<Vec<u8>>,
    ) {
        let mut credit = 0;
        while let Some(data) = arrived.recv().await {
            lock(&self.state).buffered_bytes -= data.len() + FRAME_BYTES;
            if to.write_all(&data).await.is_err() {
                return self.send(Frame::Reset(id));
            }
            credit += data.len();
            if credit >= CREDIT_BYTES / 8 {
                self.send(Frame::Credit(id, std::mem::take(&mut credit) as u32));
            }
        }
    }

    /// Carries the tunnel over `pipes` as long as these work. Call this once for each.
    ///
    /// # Errors
    /// Those of `hear`, or the other end has broken the protocol.
    pub(super) async fn carry(
        self: &Arc<Self>,
        pipes: &mut Pipes,
        hear: impl FnMut(Heard),
    ) -> anyhow::Result<()> {
        {
            let mut state = lock(&self.state);
            state.heard = Instant::now();
            state.session.reconnect();
        }
        let ping = async {
            loop {
                tokio::time::sleep(PING_EVERY).await;
                lock(&self.state).session.ping();
                self.has_output.notify_one();
            }
        };
        tokio::select! {
            read = self.read(&mut pipes.input, hear) => read,
            // After a failed write the other end's last words are still to be read.
            ((), ()) = async { tokio::join!(self.write(&mut pipes.output), ping) } => Ok(()),
        }
    }

    async fn write(&self, output: &mut pipe::Sender) {
        let (mut out, mut nudged) = (Vec::new(), NUDGES);
        loop {
            out.clear();
            lock(&self.state)
                .session
                .take_output(self.began.elapsed(), &mut out);
            if !out.is_empty() {
                match output.write_all(&out).await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            }
            if nudged >= NUDGES || !self.nudges.load(Relaxed) {
                self.has_output.notified().await;
                nudged = 0;
            } else if timeout(self.round_trip() * nudged / 4, self.has_output.notified())
                .await
                .is_ok()
            {
                nudged = 0;
            } else {
                lock(&self.state).session.nudge();
                nudged += 1;
            }
        }
    }

    async fn read(
        self: &Arc<Self>,
        input: &mut BufReader<pipe::Receiver>,
        mut hear: impl FnMut(Heard),
    ) -> anyhow::Result<()> {
        let mut room = vec![0; u16::MAX.into()];
        while let Ok(length) = input.read_u16_le().await {
            let bytes = &mut room[..length.into()];
            if input.read_exact(bytes).await.is_err() {
                break;
            }
            ensure!(!is_farewell(bytes), "its daemon has been killed");
            let packet = decode(bytes)?;
            let is_pong = matches!(packet, Packet::Pong(_));
            let mut state = lock(&self.state);
            state.heard = Instant::now();
            let frame = state
                .session
                .receive(packet, bytes.len(), self.began.elapsed())?;
            if state.session.has_output() || self.nudges.load(Relaxed) {
                self.has_output.notify_one();
            }
            match frame {
                Some(Frame::Data(id, data)) => {
                    let counted = data.len() + FRAME_BYTES;
                    if state
                        .outlets
                        .get(&id)
                        .is_some_and(|outlet| outlet.send(data).is_ok())
                    {
                        state.buffered_bytes += counted;
                    }
                    ensure!(
                        state.buffered_bytes <= BUFFERED_BYTES_MAX,
                        "it sends too much that is not read"
                    );
                    continue;
                }
                Some(Frame::End(id)) => drop(state.outlets.remove(&id)),
                Some(Frame::Reset(id)) => state.session.remove_stream(id),
                _ => {}
            }
            drop(state);
            match frame {
                Some(Frame::Open(id)) => ensure!(
                    self.add_stream(id, TcpStream::connect(self.exit)),
                    "it opens too many streams"
                ),
                Some(Frame::Message(message)) => hear(Heard::Message(message)),
                _ if is_pong => hear(Heard::RoundTrip(self.round_trip())),
                _ => self.has_room.notify_waiters(),
            }
        }
        Ok(())
    }
}
