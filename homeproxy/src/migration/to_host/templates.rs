//! The [templates](image::template) that hosts keep for the job: at most one current one for each host and [`Family`].
//!
//! A template is read from one member, which may still run. Each member that may differ from it is compared with it when it
//! has stopped, and takes only the pages along that do. So a template that is out of date costs time, but is never wrong.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::{Duration, Instant};

use image::page_runs;
use image::precopy::resident_bytes;
use image::schema::PageRun;
use image::template::Written;
use paging::Halves;
use paging::template::{Index, send};
use protocol::messages::control::ToHost;
use protocol::messages::pages::Plan;
use sys::thread::lock;

use super::family::{Family, PART_MIN, memory_holder};
use crate::hosts::Host;
use crate::numbers::Numbers;
use crate::process::deputies::Deputies;
use crate::process::deputy::Deputy;
use crate::process::parts::{AtHome, Fate, Part};

/// Time for which a host keeps the current template if no guest uses it: the next pool may follow.
const UNUSED_MAX: Duration = Duration::from_secs(10);
/// Age up to which a template serves a stopped process as it is. Renewing it would take longer than it saves.
const FRESH_FOR: Duration = Duration::from_secs(3);
/// Longest time until a host opens the lane for a template.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which both are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A template that a host has, and keeps while this is referenced.
pub(crate) struct Template {
    pub(crate) number: u64,
    pub(crate) index: Index,
    /// The process that it was read from, and when that was over. Its number was drawn before that began.
    source: i32,
    sent: Instant,
    /// Whether a body could not be made of it.
    has_failed: AtomicBool,
    /// Its end wakes the thread that keeps the template's lane open.
    _kept: mpsc::Sender<Infallible>,
}

/// The templates of a job.
pub(crate) struct Templates {
    /// The sequence of migrations, which tells whether a template was read after its process has stopped.
    numbers: Arc<Numbers>,
    /// Least size of a template.
    bytes_min: u64,
    /// By the number of the host. An entry lasts while a template for it is sent or kept.
    families: Mutex<HashMap<(u64, Family), Weak<OnHost>>>,
    /// Templates whose lane has not been opened, by the numbers of host and template.
    announced: Mutex<HashMap<(u64, u64), Announced>>,
}

/// What one host has of one family.
#[derive(Default)]
struct OnHost {
    /// Held while a template is sent: the other members wait for it.
    sending: Mutex<()>,
    current: Mutex<Option<Arc<Template>>>,
}

impl OnHost {
    fn current(&self) -> Option<Arc<Template>> {
        let current = lock(&self.current).clone();
        current.filter(|template| !template.has_failed.load(SeqCst))
    }

    /// Drops `template` if it is still the current one.
    fn retire(&self, template: &Weak<Template>) {
        lock(&self.current).take_if(|current| Arc::as_ptr(current) == template.as_ptr());
    }
}

struct Announced {
    /// The process on this machine that is read.
    pid: i32,
    family: Family,
    memory: Written,
    on_host: Arc<OnHost>,
    sent: mpsc::Sender<Arc<Template>>,
}

impl Templates {
    pub(crate) fn new(numbers: &Arc<Numbers>, bytes_min: u64) -> Templates {
        Templates {
            numbers: Arc::clone(numbers),
            bytes_min,
            families: Mutex::default(),
            announced: Mutex::default(),
        }
    }

    /// Returns the template that host `to` has for the family of process `pid`.
    pub(crate) fn current(&self, pid: i32, to: &Host) -> Option<Arc<Template>> {
        let key = (to.number, Family::of(pid)?);
        let on_host = lock(&self.families).get(&key)?.upgrade()?;
        on_host.current()
    }

    /// Whether host `to` has a template that may spare process `pid` much. A pre-copy would send those pages again.
    pub(crate) fn cover(&self, pid: i32, to: &Host) -> bool {
        let template = self.current(pid, to);
        template.is_some_and(|template| template.index.bytes() >= resident_bytes(pid) / PART_MIN)
    }

    fn on_host(&self, family: Family, host: &Host) -> Arc<OnHost> {
        let mut all = lock(&self.families);
        all.retain(|_, on_host| on_host.strong_count() > 0);
        let entry = all.entry((host.number, family)).or_default();
        let on_host = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&on_host);
        on_host
    }

    /// Serves the lane that `host` has opened for a template, until that is not needed any more.
    pub(crate) fn serve(&self, host: &Host, number: u64, mut lane: Halves) {
        let Some(order) = lock(&self.announced).remove(&(host.number, number)) else {
            return tracing::debug!("node {} asks for an unknown template", host.name);
        };
        let base = order.on_host.current();
        let plan = Plan {
            // No guest can have the id of this thread, which outlasts the template.
            pid: nix::unistd::gettid().as_raw(),
            base: base.as_ref().map(|base| base.number),
        };
        let known = base.as_ref().map(|base| &base.index);
        let is_member = || Family::of(order.pid) == Some(order.family);
        let index = match send(
            &mut lane,
            plan,
            (order.pid, &order.memory),
            known,
            is_member,
        ) {
            Ok(index) => index,
            Err(error) => return tracing::info!("node {} takes no template: {error}", host.name),
        };
        drop(base);
        let kib = index.bytes() >> 10;
        tracing::info!("node {} has a template of {kib} KiB", host.name);
        let (kept, dropped) = mpsc::channel();
        let template = Arc::new(Template {
            number,
            index,
            source: order.pid,
            sent: Instant::now(),
            has_failed: false.into(),
            _kept: kept,
        });
        let (watched, mut used) = (Arc::downgrade(&template), Instant::now());
        *lock(&order.on_host.current) = Some(Arc::clone(&template));
        // The receiver waits until the lane fails.
        let _ = order.sent.send(template);
        while dropped.recv_timeout(CHECK_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout)
            && !host.is_lost()
        {
            if watched.strong_count() > 1 {
                used = Instant::now();
            } else if used.elapsed() > UNUSED_MAX {
                order.on_host.retire(&watched);
            }
        }
    }

    /// Returns the template on host `to` for process `pid` of this machine, which is sent first if it has one `part` in
    /// so many of the process. Waits for the host: do not call this on the tracer's thread.
    fn provide(&self, pid: i32, to: &Host, part: u64) -> Option<Arc<Template>> {
        let family = Family::of(pid)?;
        let on_host = self.on_host(family, to);
        let _sending = lock(&on_host.sending);
        let current = on_host.current();
        let known = current.as_ref().map(|current| &current.index);
        let Some(memory) = family.common_memory(pid, known, (self.bytes_min, part)) else {
            return current;
        };
        let (number, (sent, done)) = (self.numbers.next(), mpsc::channel());
        let order = Announced {
            pid,
            family,
            memory,
            on_host: Arc::clone(&on_host),
            sent,
        };
        lock(&self.announced).insert((to.number, number), order);
        to.tell(&ToHost::Template { number });
        let since = Instant::now();
        loop {
            match done.recv_timeout(CHECK_INTERVAL) {
                Ok(template) => return Some(template),
                Err(mpsc::RecvTimeoutError::Disconnected) => return current,
                Err(_) if since.elapsed() > OPEN_TIMEOUT || to.is_lost() => {
                    // Drops the sender, unless the lane has taken it.
                    lock(&self.announced).remove(&(to.number, number));
                }
                Err(_) => {}
            }
        }
    }

    /// As [`provide`](Self::provide), for a process that has stopped. Also returns which of its `pages` the template has.
    pub(crate) fn for_stopped(
        &self,
        (pid, pages): (i32, &[PageRun]),
        to: &Host,
    ) -> Option<(Arc<Template>, Vec<PageRun>)> {
        let is_ahead =
            |template: &Arc<Template>| !to.is_near() && template.sent.elapsed() < FRESH_FOR;
        let number_before = self.numbers.next();
        let ahead = self.current(pid, to).filter(is_ahead);
        let template = ahead.or_else(|| self.provide(pid, to, PART_MIN))?;
        let equal = match template.source == pid && template.number > number_before {
            true => page_runs::common(pages, &template.index.pages()),
            false => template.index.equal_in_process(pid, pages).ok()?,
        };
        Some((template, equal))
    }

    /// As [`provide`](Self::provide), for a process of the job that still runs. If it `is_alone` on its way to that host, pre-copy serves it better,
    /// unless it has inherited most of its memory.
    pub(crate) fn send_ahead(
        &self,
        deputies: &Deputies,
        pid: i32,
        to: &Host,
        is_alone: bool,
    ) -> Option<Arc<Template>> {
        let holder = memory_holder(pid, deputies.deputy(pid).as_deref())?;
        self.provide(holder, to, if is_alone { 2 } else { PART_MIN })
    }
}

/// The template from which a guest's body was forked.
#[derive(Default)]
pub(crate) struct Origin(Mutex<Option<Arc<Template>>>);

impl Origin {
    pub(crate) fn set(&self, template: Arc<Template>) {
        *lock(&self.0) = Some(template);
    }

    /// The body could not be made. Its template may have been killed, so it is not used again.
    pub(crate) fn fail(&self) {
        if let Some(template) = lock(&self.0).take() {
            template.has_failed.store(true, SeqCst);
        }
    }
}

impl Part for Origin {
    const FORK: Fate<Self> = Fate::Reset;
    const EXECVE: Fate<Self> = Fate::Reset;
    const MOVE: Fate<Self> = Fate::Reset;
    const HOME: AtHome<Self> = AtHome::Dropped;

    fn close(&self) {
        lock(&self.0).take();
    }
}

impl Deputy {
    pub(crate) fn origin(&self) -> &Origin {
        self.parts.get()
    }
}
