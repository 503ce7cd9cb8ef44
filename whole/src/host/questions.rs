//! Questions that wait for home's answer.

use std::sync::{Arc, Mutex, mpsc};

use foldhash::HashMap;
use sys::thread::lock;

use crate::shared::outbox::Outbox;
use crate::shared::wire::{Answer, Question, Ticket, ToHome};

type Continuation = Box<dyn FnOnce(Ticket, Answer) + Send>;

pub(super) struct Questions {
    home: Arc<Outbox<ToHome>>,
    open: Mutex<(Ticket, HashMap<Ticket, Continuation>)>,
}

impl Questions {
    pub(super) fn new(home: &Arc<Outbox<ToHome>>) -> Questions {
        Questions {
            home: Arc::clone(home),
            open: Mutex::default(),
        }
    }

    /// Asks home. `then` is called in the order of home's messages, when the kernel shows all that has come before. Returns the way of
    /// its result.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        question: Question,
        then: impl FnOnce(Ticket, Answer) -> T + Send + 'static,
    ) -> mpsc::Receiver<T> {
        let (sender, result) = mpsc::channel();
        let (last, open) = &mut *lock(&self.open);
        *last += 1;
        // Nobody need wait for the result.
        open.insert(
            *last,
            Box::new(move |ticket, answer| _ = sender.send(then(ticket, answer))),
        );
        self.home.send(&ToHome::Ask(*last, question));
        result
    }

    pub(super) fn answer(&self, ticket: Ticket, answer: Answer) {
        let then = lock(&self.open).1.remove(&ticket);
        then.into_iter().for_each(|then| then(ticket, answer));
    }
}
