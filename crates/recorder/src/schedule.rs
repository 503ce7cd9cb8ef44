//! Schedule points: a test can hold a thread at any recorded event to force one interleaving, or have events delayed at random to
//! find others.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

/// Variable that names the directory of [`Hold`]s.
pub const HOLDS: &str = "HOMENODE_HOLDS";
/// Variable with the seed of delays.
pub const DELAYS: &str = "HOMENODE_DELAYS";

/// Extensions of the file of a hold: before a thread has reached it, and since.
const ARMED: &str = "armed";
const REACHED: &str = "reached";
/// Interval at which a held thread checks whether it is released.
const RELEASE_LOOK: Duration = Duration::from_millis(1);

/// Delays are this, times a power of two below [`DELAY_STEPS`]: up to 0.1 s. Some races need frequent short ones, others one that is long.
const DELAY_MIN_US: u64 = 50;
const DELAY_STEPS: u64 = 12;
/// A seed enables one in so many points.
const POINTS_PER_ENABLED: u64 = 4;
/// Delays take at most this part of the time since the start.
const TIME_PER_DELAYED: u64 = 5;

/// The test's end of a hold. Dropping it releases the thread.
#[derive(Debug)]
pub struct Hold {
    file: PathBuf,
}

impl Hold {
    /// Holds the next thread whose event has all `words`, in the line of its recording from the node on. The processes must have
    /// been started with `directory` in [`HOLDS`].
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn arm(directory: &Path, words: &[&str]) -> io::Result<Hold> {
        let file = directory.join(crate::now_ns().to_string());
        fs::write(&file, words.join("\n"))?;
        fs::rename(&file, file.with_extension(ARMED))?;
        Ok(Hold { file })
    }

    /// Whether a thread is held.
    pub fn is_reached(&self) -> bool {
        self.file.with_extension(REACHED).exists()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // Only one of them exists.
        for state in [ARMED, REACHED] {
            let _ = fs::remove_file(self.file.with_extension(state));
        }
    }
}

/// What a test has asked of this process.
pub(crate) struct Schedule {
    holds: Option<PathBuf>,
    delays: Option<Delays>,
    began: Instant,
}

impl Schedule {
    pub(crate) fn of_environment() -> Option<Schedule> {
        let holds = env::var_os(HOLDS).map(PathBuf::from);
        let seed = env::var(DELAYS).ok().and_then(|seed| seed.parse().ok());
        (holds.is_some() || seed.is_some()).then(|| Schedule {
            holds,
            delays: seed.map(Delays::new),
            began: Instant::now(),
        })
    }

    /// Returns when the thread of this event of process `name` may continue.
    pub(crate) fn pass(&self, name: &str, event: &str) {
        if let Some(directory) = &self.holds {
            hold(directory, &format!("{name} {event}"));
        }
        let delays = self.delays.as_ref();
        if let Some(delay) = delays.and_then(|of| of.draw(event, self.began.elapsed())) {
            thread::sleep(delay);
        }
    }
}

fn hold(directory: &Path, line: &str) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let (armed, reached) = (entry.path(), entry.path().with_extension(REACHED));
        let has_all = |words: String| words.lines().all(|word| line.contains(word));
        if armed.extension().is_some_and(|state| state == ARMED)
            && fs::read_to_string(&armed).is_ok_and(has_all)
            // Of several threads one succeeds.
            && fs::rename(&armed, &reached).is_ok()
        {
            while reached.exists() {
                thread::sleep(RELEASE_LOOK);
            }
        }
    }
}

struct Delays {
    seed: u64,
    draws: AtomicU64,
    spent_us: AtomicU64,
}

impl Delays {
    fn new(seed: u64) -> Delays {
        Delays {
            seed,
            draws: 0.into(),
            spent_us: 0.into(),
        }
    }

    fn random(&self, key: impl Hash) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.seed, key).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns the delay of an event in a process of this `age`. Events that differ only in numbers are one point.
    fn draw(&self, event: &str, age: Duration) -> Option<Duration> {
        let point = Vec::from_iter(event.bytes().filter(u8::is_ascii_alphabetic));
        if !self.random(point).is_multiple_of(POINTS_PER_ENABLED) {
            return None;
        }
        let us = DELAY_MIN_US << (self.random(self.draws.fetch_add(1, Relaxed)) % DELAY_STEPS);
        let budget_us = age.as_micros() as u64 / TIME_PER_DELAYED;
        let spend = |spent| Some(spent + us).filter(|sum| *sum <= budget_us);
        self.spent_us.fetch_update(Relaxed, Relaxed, spend).ok()?;
        Some(Duration::from_micros(us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_delays_some_points_within_a_budget() {
        let drawn = |seed, age| {
            let delays = Delays::new(seed);
            let draw = |length| delays.draw(&"x".repeat(length), age);
            Vec::from_iter((0..400).map(draw))
        };
        let hour = Duration::from_secs(3600);
        assert_eq!(drawn(1, hour), drawn(1, hour));
        assert_ne!(drawn(1, hour), drawn(2, hour));
        assert!((70..130).contains(&drawn(1, hour).iter().flatten().count()));
        let spent: Duration = drawn(1, Duration::from_secs(1)).iter().flatten().sum();
        assert!((150..=200).contains(&spent.as_millis()), "{spent:?}");
    }
}
