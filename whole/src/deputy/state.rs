//! What the deputy's threads wait for. The parts share a lock, since every wait also ends with the loss of the host.

pub(super) mod container;
mod fifos;
pub(super) mod jobs;
mod link;
mod log;
mod streams;

#[derive(Default)]
pub(super) struct State {
    pub(super) link: link::Link,
    pub(super) container: container::Container,
    pub(super) log: log::Log,
    pub(super) jobs: jobs::Jobs,
    pub(super) streams: streams::Streams,
}

impl State {
    pub(super) fn is_lost(&self) -> bool {
        self.link.lost.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.jobs.by_id.is_empty()
            && !self.jobs.has_processes()
            && self.log.applied >= self.jobs.idle.1
    }

    pub(super) fn takes_jobs(&self) -> bool {
        !self.container.is_closing && !self.container.is_ending && !self.is_lost()
    }
}
