//! What the kernel has cached, and home has changed.
//!
//! A call that takes a name as a lock must not return before the kernel has forgotten all that. But the kernel forgets
//! a name only under the lock of its directory, which such a call holds. So the call puts up a *fence*: it has the
//! kernel forget those directories' attributes. The next lookup there asks for them, and waits until the names are
//! gone. A name that the kernel has never looked up needs none of that.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use foldhash::HashSet;
use foldhash::fast::FixedState;
use replica::{Effect, NodeId, Place};
use sys::thread::lock;

use super::Files;
use crate::host::kernel::Kernel;
use crate::shared::threads;

/// The longest wait at a fence. The call that waits may hold the directory's lock itself.
const FENCED_FOR: Duration = Duration::from_millis(200);

/// Words of [`LookedUp`]. After 100,000 names it takes one in twenty others for one of those.
const LOOKED_UP_WORDS: usize = 1 << 15;

/// The names that the kernel may have cached, with a file or as missing: a Bloom filter.
struct LookedUp(Box<[AtomicU64]>);

impl Default for LookedUp {
    fn default() -> LookedUp {
        LookedUp((0..LOOKED_UP_WORDS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl LookedUp {
    /// Returns the word of a name, and its bit there.
    fn bit(&self, dir: NodeId, name: &[u8]) -> (&AtomicU64, u64) {
        let hash = FixedState::default().hash_one((dir, name));
        let word = (hash / u64::from(u64::BITS)) as usize % LOOKED_UP_WORDS;
        (&self.0[word], 1 << (hash % u64::from(u64::BITS)))
    }

    fn may_have(&self, place: &Place) -> bool {
        let (word, bit) = self.bit(place.dir, place.name.as_bytes());
        word.load(SeqCst) & bit != 0
    }
}

#[derive(Default)]
pub(crate) struct Stale {
    looked_up: LookedUp,
    effects: Mutex<Effects>,
    invalidated: Condvar,
}

#[derive(Default)]
struct Effects {
    /// The first of them may be under way.
    pending: Vec<Effect>,
    fenced: HashSet<NodeId>,
}

impl Effects {
    fn directories(&self) -> HashSet<NodeId> {
        let directory = |effect: &Effect| match effect {
            Effect::StaleName(place) => Some(place.dir),
            _ => None,
        };
        self.pending.iter().filter_map(directory).collect()
    }
}

impl Stale {
    /// Records that the kernel asks for a name. Call it before the replica is read for the answer.
    pub(crate) fn note_lookup(&self, dir: NodeId, name: &[u8]) {
        let (word, bit) = self.looked_up.bit(dir, name);
        word.fetch_or(bit, SeqCst);
    }

    pub(crate) fn add(&self, effect: Effect) {
        if !matches!(&effect, Effect::StaleName(place) if !self.looked_up.may_have(place)) {
            lock(&self.effects).pending.push(effect);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.effects).pending.is_empty()
    }

    /// Has the kernel forget all that is stale, and returns that. Only one thread calls it.
    pub(crate) fn invalidate(&self, kernel: &Kernel) -> Vec<Effect> {
        let stale = lock(&self.effects).pending.clone();
        kernel.invalidate(&stale);
        let mut effects = lock(&self.effects);
        effects.pending.drain(..stale.len());
        if !effects.fenced.is_empty() {
            effects.fenced = &effects.fenced & &effects.directories();
            self.invalidated.notify_all();
        }
        stale
    }
}

/// Calls `done` when no process can see stale files any more.
pub(crate) fn fence(files: &Arc<Files>, done: impl FnOnce() + Send + 'static) {
    let mut effects = lock(&files.stale.effects);
    effects.fenced = effects.directories();
    let without_names = Vec::from_iter(effects.pending.iter().map(|effect| match effect {
        Effect::StaleName(place) => Effect::StaleAttr(place.dir),
        other => other.clone(),
    }));
    drop(effects);
    if without_names.is_empty() {
        return done();
    }
    let files = Arc::clone(files);
    // Without a thread the reply is dropped, which fails the call.
    let _ = threads::spawn("fence", move || {
        files.kernel.invalidate(&without_names);
        done();
    });
}

/// Calls `done` when a file has no fence, or after a time. That gets whether the kernel may keep the attributes.
pub(crate) fn pass_fence(files: &Arc<Files>, id: NodeId, done: impl FnOnce(bool) + Send + 'static) {
    if !lock(&files.stale.effects).fenced.contains(&id) {
        return done(true);
    }
    let files = Arc::clone(files);
    // Without a thread the reply is dropped, which fails the call.
    let _ = threads::spawn("fenced", move || {
        let is_open = |effects: &Effects| !effects.fenced.contains(&id);
        let Stale {
            effects,
            invalidated,
            ..
        } = &files.stale;
        let is_open = is_open(&threads::wait_within(
            invalidated,
            effects,
            FENCED_FOR,
            is_open,
        ));
        done(is_open);
    });
}

#[test]
fn only_a_name_that_the_kernel_has_looked_up_fences_its_directory() {
    let (stale, dir) = (Stale::default(), NodeId(7));
    let fenced_after = |dir, name: &str| {
        let name = replica::Name::new(name.as_bytes()).unwrap();
        stale.add(Effect::StaleName(Place { dir, name }));
        Vec::from_iter(lock(&stale.effects).directories())
    };
    stale.note_lookup(dir, b"own.o");
    assert_eq!(fenced_after(dir, "other.o"), []);
    assert_eq!(fenced_after(NodeId(8), "own.o"), []);
    assert_eq!(fenced_after(dir, "own.o"), [dir]);
}
