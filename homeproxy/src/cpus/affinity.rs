//! sched_getaffinity(2) and sched_setaffinity(2) of wide processes. Home keeps the sets, and the host enforces them.

use image::Image;
use node::resources::cpus::set_affinity;
use protocol::messages::cpus::{CpuNumbers, CpuQuestion};
use sys::thread::lock;
use syscalls::wire::WireCall;

use super::{Cpus, end, texts};
use crate::process::deputies::Deputies;
use crate::process::deputy::{Deputy, DeputyThread};

impl Cpus {
    /// Executes `call` if a wide `thread` makes it about the affinity of a wide one. `data` is the space of the call.
    pub(crate) fn execute(
        &self,
        deputies: &Deputies,
        thread: &DeputyThread,
        call: &WireCall<'_>,
        data: &mut [u8],
    ) -> Option<i64> {
        let sets = match i64::from(call.nr) {
            _ if call.wants_own_mapping() => return None,
            libc::SYS_sched_setaffinity => true,
            libc::SYS_sched_getaffinity => false,
            _ => return None,
        };
        self.count(&thread.deputy)?;
        let subject = deputies.thread(match call.args[0] as i32 {
            0 => thread.tid,
            tid => tid,
        })?;
        let needed = usize::from(end(&self.count(&subject.deputy)?.online)?).div_ceil(64) * 8;
        let given = call.args[1] as u32 as usize;
        let bytes = given.min(needed);
        let result = match sets {
            true if given == 0 => Err(libc::EINVAL),
            true => call
                .input(2, bytes)
                .ok_or(libc::EFAULT)
                .and_then(|bits| self.set(&subject, bits)),
            false if given < needed || !given.is_multiple_of(8) => Err(libc::EINVAL),
            false => {
                let space = data.get_mut(..call.space_bytes())?;
                let room = call.offset(2).and_then(|at| space.get_mut(at..at + bytes));
                room.ok_or(libc::EFAULT).map(|room| {
                    room.copy_from_slice(&texts::bits(&self.affinity(&subject), bytes));
                    bytes as i64
                })
            }
        };
        Some(result.unwrap_or_else(|errno| -i64::from(errno)))
    }

    pub(super) fn affinity(&self, thread: &DeputyThread) -> CpuNumbers {
        let pin = lock(&self.state).pins.get(&thread.tid).cloned();
        pin.unwrap_or_else(|| self.allowed_on(&thread.deputy.host))
    }

    fn set(&self, thread: &DeputyThread, bits: &[u8]) -> Result<i64, i32> {
        let (tid, host) = (thread.tid, &thread.deputy.host);
        let allowed = self.allowed_on(host);
        let is_set = |cpu: u16| {
            bits.get(usize::from(cpu / 8))
                .is_some_and(|byte| byte >> (cpu % 8) & 1 != 0)
        };
        // As many CPUs of home stand for them there, for the thread's return and for the programs that it starts at home.
        let pairs = allowed
            .iter()
            .copied()
            .zip(self.at_home.iter().copied().cycle());
        let (mut cpus, mut at_home): (CpuNumbers, CpuNumbers) =
            pairs.filter(|(cpu, _)| is_set(*cpu)).unzip();
        if cpus.is_empty() {
            return Err(libc::EINVAL);
        }
        if cpus == allowed {
            lock(&self.state).pins.remove(&tid);
            cpus.clear();
            at_home.extend(&self.at_home);
        } else {
            lock(&self.state).pins.insert(tid, cpus.clone());
        }
        // ESRCH: it has ended. EINVAL: its cpuset at home has shrunk.
        let _ = set_affinity(tid, &at_home);
        host.inspector.ask_about_cpus::<()>(&CpuQuestion::Pin {
            tid,
            cpus,
            coming: None,
        });
        Ok(0)
    }

    /// Has the host pin the threads of `image` when they arrive. `reads_number`: whether its program asks on which CPU it runs.
    pub(crate) fn pin_ahead(
        &self,
        deputy: &Deputy,
        image: &Image,
        reads_number: impl FnOnce() -> bool,
    ) {
        let is_wide = self.is_wide(deputy);
        // A running program may have sized its tables by home's CPUs.
        let is_bound = self.uses_all
            && !is_wide
            && image.departure != 0
            && self.more_possible(deputy).is_some()
            && reads_number();
        for tid in image.threads.iter().map(|thread| thread.tid) {
            let cpus = match is_wide {
                true => lock(&self.state).pins.get(&tid).cloned(),
                false => self
                    .possible
                    .filter(|_| is_bound)
                    .map(|end| (0..end).collect()),
            };
            if let Some(cpus) = cpus {
                let coming = Some(image.placement);
                deputy
                    .host
                    .inspector
                    .ask_about_cpus::<()>(&CpuQuestion::Pin { tid, cpus, coming });
            }
        }
    }
}
