//! A cable between two network namespaces, with latency, bandwidth and loss. It is a thread that relays packets
//! between two devices, because a kernel may lack netem.

mod queue;

use std::fs::File;
use std::io::{PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sched::{CloneFlags, setns};
use sys::thread::lock;

use queue::Queue;
pub use queue::Shape;

/// A cable. Its devices vanish when it is dropped.
pub struct Cable {
    directions: Arc<Mutex<[Queue; 2]>>,
    /// Closing the pipe ends the relay.
    relay: Option<(PipeWriter, JoinHandle<()>)>,
}

/// Runs `work` in the network namespace of process `pid`.
///
/// # Errors
/// That of `work`, or the namespace cannot be entered.
pub fn in_namespace<T: Send>(pid: u32, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let enter = || {
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        setns(namespace, CloneFlags::CLONE_NEWNET).context("enter a network namespace")?;
        work()
    };
    let done = thread::scope(|scope| scope.spawn(enter).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Cable {
    /// Plugs a cable in. Each end is a process and the name of a new device in its network namespace.
    ///
    /// # Errors
    /// The devices cannot be made, which needs root and `/dev/net/tun`.
    pub fn between(ends: [(u32, &str); 2], shape: Shape) -> Result<Cable> {
        let [near, far] = ends.map(|(pid, name)| {
            in_namespace(pid, || {
                sys::tun::open(name).context("make a network device with /dev/net/tun")
            })
        });
        let devices = [near?, far?];
        let directions = Arc::new(Mutex::new(Queue::pair(shape)));
        let (ended, end) = std::io::pipe()?;
        let queues = Arc::clone(&directions);
        let thread = thread::spawn(move || relay(&devices, &queues, &ended));
        Ok(Cable {
            directions,
            relay: Some((end, thread)),
        })
    }

    /// Gives the cable another shape. Packets in transit keep their time of arrival.
    pub fn reshape(&self, shape: Shape) {
        for queue in lock(&self.directions).iter_mut() {
            queue.shape = shape;
        }
    }
}

impl Drop for Cable {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.relay.take() {
            drop(end);
            // A panic of the relay has been printed.
            let _ = thread.join();
        }
    }
}

/// Passes packets on when they are due, until `ended` is closed.
fn relay(devices: &[File; 2], directions: &Mutex<[Queue; 2]>, ended: &PipeReader) {
    // A cable does not wait for a core. Without the priority it is only less exact.
    let _ = Command::new("chrt")
        .args(["--fifo", "--pid", "1", &nix::unistd::gettid().to_string()])
        .stderr(Stdio::null())
        .status();
    let began = Instant::now();
    let mut packet = vec![0; sys::tun::PACKET_BYTES_MAX];
    loop {
        let due = lock(directions).iter().filter_map(Queue::due).min();
        let wait = due.map(|due: Duration| due.saturating_sub(began.elapsed()).into());
        let watched = [devices[0].as_fd(), devices[1].as_fd(), ended.as_fd()];
        let mut polled = watched.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        // EINTR: the loop repeats it.
        let _ = ppoll(&mut polled, wait, None);
        if polled[2].any() == Some(true) {
            return;
        }
        for (from, queue) in lock(directions).iter_mut().enumerate() {
            while polled[from].any() == Some(true)
                && let Ok(bytes @ 1..) = (&devices[from]).read(&mut packet)
            {
                queue.push(&packet[..bytes], began.elapsed());
            }
            while let Some(packet) = queue.pop(began.elapsed()) {
                // EIO: the device is down, and the packet lost.
                let _ = (&devices[1 - from]).write(&packet);
            }
        }
    }
}
