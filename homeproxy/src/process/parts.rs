//! What features keep for a deputy, or for the job. Each names its part by a type of its own, so neither the owner nor another
//! feature has to know that type.

use std::any::Any;
use std::sync::OnceLock;

/// The state that one feature keeps for a deputy.
pub(crate) trait Part: Any + Send + Sync {
    /// Releases what must not wait for the drop: lanes may keep a deputy for long after its body has ended or left.
    fn close(&self) {}
}

/// One part of each type. A list that only grows, so the path of a call reads it without a lock.
#[derive(Default)]
pub(crate) struct Parts(OnceLock<Box<(Box<dyn Part>, Parts)>>);

impl Parts {
    /// Adds a part that does not begin with its default.
    #[must_use]
    pub(crate) fn with(self, part: impl Part) -> Parts {
        Parts(OnceLock::from(Box::new((Box::new(part) as _, self))))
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

    /// [Closes](Part::close) all parts.
    pub(crate) fn close(&self) {
        if let Some((part, rest)) = self.0.get().map(|first| &**first) {
            part.close();
            rest.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    use super::*;

    #[derive(Default)]
    struct Count<const KIND: u8>(AtomicU32);

    impl<const KIND: u8> Part for Count<KIND> {
        fn close(&self) {
            self.0.store(0, SeqCst);
        }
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
