//! Questions to a host about its bodies: home's end of the lane on which home asks and the host
//! answers.

use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use protocol::messages::control;
use protocol::messages::cpus::{self, CpuQuestion};
use protocol::messages::procfs::{ANSWER_BYTES_MAX, Answer, Doing, PART_BYTES, Question};
use protocol::{Kind, LaneError, Receiver, Sender};
use recorder::Recording;
use serde::de::DeserializeOwned;
use sys::thread::lock;

use super::open_lanes::Open;
use crate::lock_order::INSPECTOR;

/// Longest time a host may take to offer the lane.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Most bytes of a recording: it has room for 100,000 threads.
const RECORDING_BYTES_MAX: u64 = 16 << 20;

/// Most questions that are sent before their answers are read. They fit the smallest buffer of a socket.
const QUESTIONS_MAX: usize = 128;
/// Most bytes of each of their answers, all of which are kept at once. A line of proc_pid_stat(5) has about 1 KiB at most.
const SHORT_BYTES_MAX: u64 = 4096;

/// The lane to a host, once it is there.
#[derive(Default)]
pub(crate) struct Inspector {
    lane: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
enum State {
    /// The host has not opened it yet.
    #[default]
    Awaited,
    /// Open; with the number of the last question.
    Open(Box<(Sender, Receiver, Open)>, u64),
    /// The host is gone, or has answered nonsense.
    Lost,
}

impl Inspector {
    /// Takes the lane that the host has opened.
    pub(crate) fn open(&self, sender: Sender, receiver: Receiver, open: Open) {
        *lock(&self.lane) = State::Open(Box::new((sender, receiver, open)), 0);
        self.changed.notify_all();
    }

    /// Whether questions can be asked. Waits for the lane as a question does.
    pub(crate) fn is_open(&self) -> bool {
        let _rank = INSPECTOR.enter();
        matches!(*self.await_lane(), State::Open(..))
    }

    fn await_lane(&self) -> MutexGuard<'_, State> {
        let awaited = |state: &mut State| matches!(state, State::Awaited);
        let wait = |left| {
            let (state, waited) = self
                .changed
                .wait_timeout_while(lock(&self.lane), left, awaited)
                .ok()?;
            (!waited.timed_out()).then_some(state)
        };
        super::timeout::within(OFFER_TIMEOUT, wait).unwrap_or_else(|| lock(&self.lane))
    }

    /// Asks `question`; `data` are the bytes to write, if any. Returns `None` if the host is lost,
    /// or has no such body.
    pub(crate) fn ask(&self, question: &Question, data: &[u8]) -> Option<(Answer, Vec<u8>)> {
        let mut payload = Vec::new();
        question.encode(&mut payload);
        payload.extend_from_slice(data);
        let bytes_max = match question.doing {
            Doing::Write => 0,
            _ => ANSWER_BYTES_MAX,
        };
        self.exchange(Kind::AskBody, &payload, bytes_max)
    }

    /// As [`ask`](Self::ask) for `questions` with short answers, in few round trips. The list is short if the host is lost.
    pub(crate) fn ask_all(&self, questions: &[Question]) -> Vec<Option<(Answer, Vec<u8>)>> {
        let encode = |question: &Question| {
            let mut payload = Vec::new();
            question.encode(&mut payload);
            payload
        };
        let payloads = Vec::from_iter(questions.iter().map(encode));
        let parts = payloads.chunks(QUESTIONS_MAX);
        let answers =
            parts.map_while(|part| self.exchange_all(Kind::AskBody, part, SHORT_BYTES_MAX));
        answers.flatten().map(unless_gone).collect()
    }

    /// Returns what the host's flight recorder has, with the times of our clock. `None`: the host is lost, or has answered nonsense.
    pub(crate) fn recording(&self) -> Option<Recording> {
        let asked = recorder::now_ns();
        let (_, text) = self.exchange(Kind::AskRecording, &[], RECORDING_BYTES_MAX)?;
        let answered = recorder::now_ns();
        let mut recording: Recording = serde_json::from_slice(&text).ok()?;
        recording.align(asked..=answered);
        Some(recording)
    }

    /// Returns `None` if the host is lost, or has answered nonsense.
    pub(crate) fn ask_about_cpus<T: DeserializeOwned>(&self, question: &CpuQuestion) -> Option<T> {
        let mut payload = Vec::new();
        control::encode(question, &mut payload).ok()?;
        let (_, text) = self.exchange(Kind::AskCpus, &payload, cpus::ANSWER_BYTES_MAX)?;
        serde_json::from_slice(&text).ok()
    }

    fn exchange(&self, kind: Kind, payload: &[u8], bytes_max: u64) -> Option<(Answer, Vec<u8>)> {
        unless_gone(self.exchange_all(kind, &[payload], bytes_max)?.pop()?)
    }

    fn exchange_all(
        &self,
        kind: Kind,
        payloads: &[impl AsRef<[u8]>],
        bytes_max: u64,
    ) -> Option<Vec<(Answer, Vec<u8>)>> {
        let _rank = INSPECTOR.enter();
        let mut state = self.await_lane();
        let State::Open(lane, last) = &mut *state else {
            return None;
        };
        let (sender, receiver, _) = &mut **lane;
        let requests = *last + 1..=*last + payloads.len() as u64;
        *last = *requests.end();
        let sent = requests
            .clone()
            .zip(payloads)
            .try_for_each(|(request, payload)| {
                sender.begin().extend_from_slice(payload.as_ref());
                sender.queue(kind, request)
            });
        let answers = requests.map(|request| receive(receiver, request, bytes_max));
        match sent
            .and_then(|()| sender.flush())
            .and_then(|()| answers.collect())
        {
            Ok(answers) => Some(answers),
            Err(error) => {
                tracing::debug!("ask about a body: {error}");
                *state = State::Lost;
                None
            }
        }
    }
}

fn unless_gone(answer: (Answer, Vec<u8>)) -> Option<(Answer, Vec<u8>)> {
    (answer.0.errno != libc::ESRCH).then_some(answer)
}

fn receive(
    receiver: &mut Receiver,
    request: u64,
    bytes_max: u64,
) -> Result<(Answer, Vec<u8>), LaneError> {
    let frame = receiver.recv()?;
    if frame.kind != Kind::BodyAnswer || frame.request != request {
        return Err(LaneError::Refused("an answer to another question"));
    }
    let (answer, first) = Answer::decode(frame.payload)?;
    let mut bytes = first.to_vec();
    let wanted = answer.bytes.min(bytes_max) as usize;
    while bytes.len() < wanted {
        let frame = receiver.recv()?;
        if frame.kind != Kind::BodyAnswer || frame.payload.is_empty() {
            return Err(LaneError::Refused("an answer cut short"));
        }
        bytes.extend_from_slice(&frame.payload[..frame.payload.len().min(PART_BYTES)]);
    }
    if bytes.len() > wanted {
        return Err(LaneError::Refused("an answer with trailing bytes"));
    }
    Ok((answer, bytes))
}
