//! What features keep for a deputy. Each names its part by a type of its own, so neither the deputy nor another feature has to
//! know that type.
//!
//! A process gets a new [`Deputy`] at each [`Handover`], and has none at home. Every part declares what becomes of it then.

use std::any::Any;
use std::iter;
use std::sync::OnceLock;

use super::deputy::Deputy;

/// The state that one feature keeps for a deputy. The constants have no defaults: otherwise state would be lost unnoticed.
pub(crate) trait Part: Any + Send + Sync + Sized {
    /// What a child has of it.
    const FORK: Fate<Self>;
    /// What the next program has of it, if that runs on the same host.
    const EXECVE: Fate<Self>;
    /// What the process has of it on its next host.
    const MOVE: Fate<Self>;
    /// What happens to it when the process resumes at home.
    const HOME: AtHome<Self>;

    /// Releases what must not wait for the drop: lanes may keep a deputy for long after its body has ended or left.
    fn close(&self) {}
}

/// An event that gives a process a new deputy.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Handover {
    Fork,
    Execve,
    Move,
}

/// The part that a new deputy gets.
pub(crate) enum Fate<P> {
    /// The default.
    Reset,
    /// One that is made of the former part.
    Carried(fn(&P) -> P),
    /// One that the caller of [`Parts::hand_over`] has to give.
    Given,
}

/// The use of a part when its deputy becomes a process again.
pub(crate) enum AtHome<P> {
    Dropped,
    /// This passes its state to the kernel, while the process is still stopped.
    Applied(fn(&P, &Deputy)),
}

/// A [`Part`] of any type.
trait AnyPart: Any + Send + Sync {
    fn carry(&self, handover: Handover) -> Option<Box<dyn AnyPart>>;
    fn apply_at_home(&self, deputy: &Deputy);
    fn release(&self);
}

impl<P: Part> AnyPart for P {
    fn carry(&self, handover: Handover) -> Option<Box<dyn AnyPart>> {
        let fate = match handover {
            Handover::Fork => P::FORK,
            Handover::Execve => P::EXECVE,
            Handover::Move => P::MOVE,
        };
        debug_assert!(
            !matches!(fate, Fate::Given),
            "{handover:?} without {}",
            std::any::type_name::<P>()
        );
        match fate {
            Fate::Carried(carry) => Some(Box::new(carry(self))),
            Fate::Reset | Fate::Given => None,
        }
    }

    fn apply_at_home(&self, deputy: &Deputy) {
        if let AtHome::Applied(apply) = P::HOME {
            apply(self, deputy);
        }
    }

    fn release(&self) {
        self.close();
    }
}

/// One part of each type. A list that only grows, so the path of a call reads it without a lock.
#[derive(Default)]
pub(crate) struct Parts(OnceLock<Box<(Box<dyn AnyPart>, Parts)>>);

impl Parts {
    /// Adds a part that does not begin with its default.
    #[must_use]
    pub(crate) fn with(self, part: impl Part) -> Parts {
        self.with_any(Box::new(part))
    }

    fn with_any(self, part: Box<dyn AnyPart>) -> Parts {
        Parts(OnceLock::from(Box::new((part, self))))
    }

    fn iter(&self) -> impl Iterator<Item = &dyn AnyPart> {
        iter::successors(self.0.get(), |link| link.1.0.get()).map(|link| &*link.0)
    }

    /// Returns the part of type `P`, which is made at its first use.
    pub(crate) fn get<P: Part + Default>(&self) -> &P {
        let first_use = || Box::new((Box::new(P::default()) as _, Parts::default()));
        let mut rest = self;
        loop {
            let (part, next) = &**rest.0.get_or_init(first_use);
            match (&**part as &dyn Any).downcast_ref() {
                Some(part) => return part,
                None => rest = next,
            }
        }
    }

    /// Returns the parts of the next deputy: those that are `given`, and the others as they have declared.
    pub(crate) fn hand_over(&self, handover: Handover, given: Parts) -> Parts {
        let kind = |part: &dyn AnyPart| (part as &dyn Any).type_id();
        let kinds = Vec::from_iter(given.iter().map(kind));
        self.iter()
            .filter(|part| !kinds.contains(&kind(*part)))
            .filter_map(|part| part.carry(handover))
            .fold(given, Parts::with_any)
    }

    /// [Applies](Part::HOME) the parts of `deputy`, which has become its process again.
    pub(crate) fn apply_at_home(&self, deputy: &Deputy) {
        self.iter().for_each(|part| part.apply_at_home(deputy));
    }

    /// [Closes](Part::close) all parts.
    pub(crate) fn close(&self) {
        self.iter().for_each(AnyPart::release);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use super::*;

    #[derive(Default)]
    struct Count<const KIND: u8>(AtomicU32);

    impl<const KIND: u8> Part for Count<KIND> {
        const FORK: Fate<Self> = Fate::Reset;
        const EXECVE: Fate<Self> = Fate::Carried(|count| Count(count.0.load(SeqCst).into()));
        const MOVE: Fate<Self> = Fate::Given;
        const HOME: AtHome<Self> = AtHome::Dropped;

        fn close(&self) {
            self.0.store(0, SeqCst);
        }
    }

    #[test]
    fn a_handover_does_what_each_part_has_declared() {
        let parts = Parts::default()
            .with(Count::<0>(1.into()))
            .with(Count::<1>(2.into()));
        let after = |handover| {
            let next = parts.hand_over(handover, Parts::default().with(Count::<1>(9.into())));
            [&next.get::<Count<0>>().0, &next.get::<Count<1>>().0].map(|count| count.load(SeqCst))
        };
        assert_eq!(after(Handover::Fork), [0, 9]);
        assert_eq!(after(Handover::Execve), [1, 9]);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "Move without")]
    fn a_part_that_is_not_given_is_noticed() {
        let parts = Parts::default().with(Count::<0>(1.into()));
        parts.hand_over(Handover::Move, Parts::default());
    }

    #[test]
    fn each_type_has_one_part_whoever_asks_first() {
        let parts = Parts::default().with(Count::<0>(7.into()));
        let counts = || {
            [
                &parts.get::<Count<1>>().0,
                &parts.get::<Count<0>>().0,
                &parts.get::<Count<2>>().0,
            ]
        };
        std::thread::scope(|threads| {
            for _ in 0..4 {
                threads.spawn(|| counts().map(|count| count.fetch_add(1, SeqCst)));
            }
        });
        assert_eq!(counts().map(|count| count.load(SeqCst)), [4, 11, 4]);
        parts.close();
        assert_eq!(counts().map(|count| count.load(SeqCst)), [0; 3]);
    }
}
