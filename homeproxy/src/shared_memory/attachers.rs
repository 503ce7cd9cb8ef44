//! Threads of the job at home that get memory which guests use on a host. Atomic operations work on one node
//! only, so such a thread waits until the guests are home.
//!
//! * It has mapped a file shared, or attached a System V segment. The tracer checks the calls of threads at home while
//!   guests have such memory.
//! * It has come home with an object that another guest has mapped while it was in transit.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use image::process_state::fatal_signals;
use reasons::Reason;

use crate::process::kin;
use crate::shared_files::SharedFiles;
use crate::shared_files::attachers::Attached;
use crate::tracer::{Core, Event, Feature, Gone, HeldThread};
use crate::user_message;

/// Time after which the user is told of a thread that waits. It never gives up: both sides could then take one mutex.
const TELL_AFTER: Duration = Duration::from_secs(10);
/// Interval at which guests are recalled again: a move may be refused, and more of them may map the object.
const INTERVAL: Duration = Duration::from_millis(10);
/// The same once the user has been told.
const LONG_INTERVAL: Duration = Duration::from_millis(250);

/// The threads that wait.
pub(crate) struct Attachers {
    shared: Arc<SharedFiles>,
    waiting: HashMap<i32, Attacher>,
}

/// A thread that is stopped until guests are home.
struct Attacher {
    thread: HeldThread,
    /// Numbers of the objects that it shares with them.
    objects: Vec<u64>,
    next_recall: Instant,
    /// `None`: the user has been told.
    tell_at: Option<Instant>,
    _settling: Arc<()>,
}

impl Attachers {
    pub(crate) fn new(shared: &Arc<SharedFiles>) -> Attachers {
        Attachers {
            shared: Arc::clone(shared),
            waiting: HashMap::new(),
        }
    }

    /// Resumes a `thread` as soon as no guest uses what it has `attached`.
    pub(crate) fn admit(&mut self, core: &mut Core, thread: HeldThread, attached: &Attached) {
        let (objects, now) = (
            self.shared.in_the_way(thread.tid(), attached),
            Instant::now(),
        );
        if objects.is_empty() {
            return core.resume(thread);
        }
        let attacher = Attacher {
            thread,
            objects,
            next_recall: now,
            tell_at: Some(now + TELL_AFTER),
            _settling: Arc::clone(&self.shared.settling),
        };
        self.waiting.insert(attacher.thread.tid(), attacher);
    }
}

fn tell_of_wait(tid: i32) {
    let pid = kin::of_thread(tid);
    let text = format!(
        "process {pid} waits: it has mapped shared memory that processes on another node use, and those cannot migrate home yet. \
         `mosps --why PID` says why; with --home none leaves"
    );
    user_message::write(pid, &text);
}

impl Feature for Attachers {
    fn hear(&mut self, _: &mut Core, _: &Event) {}

    fn forget(&mut self, gone: Gone) {
        if let Gone::Thread(tid) = gone {
            self.waiting.remove(&tid);
        }
    }

    /// Resumes threads whose objects no guest uses any more, and recalls the guests of the others.
    fn poll(&mut self, core: &mut Core) -> Option<Instant> {
        let (shared, now) = (&self.shared, Instant::now());
        let is_free = |tid: &i32, attacher: &mut Attacher| {
            attacher.objects.retain(|number| shared.is_in_use(*number));
            if attacher.next_recall <= now {
                if fatal_signals::has_fatal_signal(*tid) {
                    return true;
                }
                if attacher.tell_at.take_if(|at| *at <= now).is_some() {
                    tell_of_wait(*tid);
                }
                attacher.next_recall = now + attacher.tell_at.map_or(LONG_INTERVAL, |_| INTERVAL);
                for number in &attacher.objects {
                    shared.recall(*number, &Reason::AttachingAtHome(*tid));
                }
            }
            attacher.objects.is_empty()
        };
        for (_, attacher) in Vec::from_iter(self.waiting.extract_if(is_free)) {
            core.resume(attacher.thread);
        }
        self.waiting.values().map(|of| of.next_recall).min()
    }
}
