//! Questions that wait for home's answer.

use std::sync::{Arc, Mutex, mpsc};

use foldhash::HashMap;
use sys::thread::lock;

use crate::shared::outbox::Outbox;
use crate::shared::wire::{Answer, Question, Ticket, ToHome};

type Continuation = Box<dyn FnOnce(Ticket, Answer) + Send>;

pub(super) struct Questions {
    home: Arc<Outbox<ToHome>>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    last: Ticket,
    /// Each with its answer in case home goes away.
    open: HashMap<Ticket, (Answer, Continuation)>,
    /// Takes those answers while home is away.
    stand_in: Option<Box<dyn Fn(Ticket, Answer) + Send>>,
}

impl Questions {
    pub(super) fn new(home: &Arc<Outbox<ToHome>>) -> Questions {
        Questions {
            home: Arc::clone(home),
            table: Mutex::default(),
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
        let mut table = lock(&self.table);
        table.last += 1;
        let (ticket, without_home) = (table.last, question.answer_without_home());
        // Nobody need wait for the result.
        let then = Box::new(move |ticket, answer| _ = sender.send(then(ticket, answer)));
        table.open.insert(ticket, (without_home, then));
        match &table.stand_in {
            Some(stand_in) => stand_in(ticket, without_home),
            None => self.home.send(&ToHome::Ask(ticket, question)),
        }
        result
    }

    pub(super) fn answer(&self, ticket: Ticket, answer: Answer) {
        let then = lock(&self.table).open.remove(&ticket);
        then.into_iter().for_each(|(_, then)| then(ticket, answer));
    }

    pub(super) fn has_open(&self) -> bool {
        !lock(&self.table).open.is_empty()
    }

    /// Gives the answers to all open and further questions to `stand_in`, which is to pass them to
    /// [`answer`](Self::answer).
    pub(super) fn leave_home(&self, stand_in: impl Fn(Ticket, Answer) + Send + 'static) {
        let mut table = lock(&self.table);
        (table.open.iter()).for_each(|(ticket, (answer, _))| stand_in(*ticket, *answer));
        table.stand_in = Some(Box::new(stand_in));
    }

    /// Asks home again from now on.
    pub(super) fn rejoin(&self) {
        lock(&self.table).stand_in = None;
    }
}
