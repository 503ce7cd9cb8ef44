//! CPU time, memory and page faults that the job's processes have used on other nodes, which no kernel here has counted.
//!
//! It goes with a process that moves, and is added where a guest asks for the CPU time of its
//! children: wait4(2), waitid(2), getrusage(2), times(2), and SIGCHLD's details.

use std::collections::{HashMap, VecDeque};
use std::path::Path;
use std::sync::Mutex;

use image::Image;
use image::process_state::cpu_time::{self, Elsewhere, Spent, TICK_NS};
use sys::proc_text::set_field;
use sys::ptrace::SignalFields;
use sys::thread::lock;
use sys::{ptrace, vm};
use syscalls::wire::WireCall;

use crate::accounting::counting_filter::CountingFilter;

/// Offsets in `siginfo_t` of the child's pid, and of its CPU time in ticks.
const INFO_PID: usize = 16;
const INFO_TICKS: usize = 32;
/// Offset in `struct tms` of the children's time.
pub(crate) const TMS_CHILDREN: usize = 16;

/// The accounts of all processes of a job, by pid.
#[derive(Default)]
pub(crate) struct Accounts {
    of: Mutex<HashMap<i32, Account>>,
}

/// Most children of one process that are remembered for their SIGCHLD.
const UNTOLD_MAX: usize = 16;
/// Fewer page faults are within what the start of a program or a move changes anyway: 16 MiB of pages.
const FAULTS_MISSED_MAX: u64 = 4096;

/// One process's.
#[derive(Default)]
struct Account {
    /// Parent process id.
    parent: i32,
    /// CPU time of the process, and of its threads.
    own: Share,
    threads: HashMap<i32, Share>,
    /// Of its children that were waited for, and theirs.
    children: Spent,
    /// Whether the process has ended and no wait for it is known.
    has_ended: bool,
    /// Whether its parent's SIGCHLD reports its CPU time.
    is_told: bool,
    /// Children that were waited for before their SIGCHLD arrived: a wait that it wakes returns
    /// first. Only the latest, since a SIGCHLD may be ignored, and reports one child only.
    untold: VecDeque<(i32, Spent)>,
    /// Whether the process has asked for CPU time on a host.
    asks: bool,
    /// The peak of memory that home's kernel has been shown.
    shown_bytes: u64,
    /// By this it stops at home where it asks for CPU time.
    filter: Option<CountingFilter>,
}

/// CPU time of a process or thread.
#[derive(Default, Clone, Copy)]
struct Share {
    /// Time that home's kernel had counted when the process left.
    home: Spent,
    /// Time used on nodes that the process has left.
    elsewhere: Spent,
}

impl Share {
    fn all(&self) -> Spent {
        self.home.plus(self.elsewhere)
    }
}

impl Account {
    /// As a child's: with its children.
    fn as_child(&self) -> Spent {
        self.own.elsewhere.plus(self.children)
    }

    /// Takes over the time of child `pid`, which was waited for.
    fn take_over(&mut self, pid: i32, child: &Account) {
        self.children = self.children.plus(child.as_child());
        let used = child.own.elsewhere;
        if !child.is_told && used != Spent::default() {
            if self.untold.len() == UNTOLD_MAX {
                self.untold.pop_front();
            }
            self.untold.push_back((pid, used));
        }
    }

    /// Time of child `pid`, which was waited for and is reported now.
    fn tell_late(&mut self, pid: i32) -> Option<Spent> {
        let at = self.untold.iter().position(|(child, _)| *child == pid)?;
        self.untold.remove(at).map(|(_, used)| used)
    }

    /// Adds the time in the image of a process that was away.
    fn add(&mut self, image: &Image) {
        self.own.elsewhere = self.own.elsewhere.plus(image.spent);
        self.asks |= image.asks_cpu_time;
        for thread in &image.threads {
            let share = self.threads.entry(thread.tid).or_default();
            share.elsewhere = share.elsewhere.plus(thread.spent);
        }
        self.threads
            .retain(|tid, _| image.threads.iter().any(|thread| thread.tid == *tid));
    }

    /// Writes into the image all that it has used.
    fn tell(&self, image: &mut Image) {
        image.spent = self.own.all();
        for thread in &mut image.threads {
            let share = self.threads.get(&thread.tid);
            thread.spent = share.map(Share::all).unwrap_or_default();
        }
    }
}

impl Accounts {
    /// A process is born.
    pub(crate) fn born(&self, child: i32, parent: i32) {
        let mut of = lock(&self.of);
        // The pid has belonged to another process before, which was waited for.
        pass_to_parent(&mut of, child);
        for account in of.values_mut() {
            account.tell_late(child);
        }
        let account = Account {
            parent,
            filter: of.get(&parent).and_then(|parent| parent.filter),
            ..Account::default()
        };
        of.insert(child, account);
    }

    /// Gives process `pid` an account for its children. The command has none until it leaves home.
    pub(crate) fn open(&self, pid: i32) {
        lock(&self.of).entry(pid).or_default();
    }

    /// Takes in the image of a process that leaves home, with the time counted by home's kernel.
    pub(crate) fn departs(&self, image: &mut Image) {
        let mut of = lock(&self.of);
        let account = of.entry(image.pid).or_default();
        account.own.home = image.spent;
        for thread in &image.threads {
            account.threads.entry(thread.tid).or_default().home = thread.spent;
        }
        account.tell(image);
    }

    /// As [`departs`](Self::departs), right after an execve, of which only the caller is left.
    pub(crate) fn executed(&self, image: &mut Image) {
        let mut of = lock(&self.of);
        let account = of.entry(image.pid).or_default();
        account.own.home = image.spent;
        let mut only = account.threads.remove(&image.pid).unwrap_or_default();
        only.home = image.threads.first().map(|t| t.spent).unwrap_or_default();
        account.threads = HashMap::from([(image.pid, only)]);
        account.tell(image);
    }

    /// Takes in the image of a process that continues at home, with the time used on its host.
    pub(crate) fn came_home(&self, image: &Image) {
        lock(&self.of).entry(image.pid).or_default().add(image);
    }

    /// Takes in the image of a process that continues on another host.
    pub(crate) fn passes_on(&self, image: &mut Image) {
        let mut of = lock(&self.of);
        let account = of.entry(image.pid).or_default();
        account.add(image);
        account.tell(image);
    }

    /// Undoes [`passes_on`](Self::passes_on) of an image with this CPU time of process and threads: the same body continues.
    pub(crate) fn takes_back(&self, pid: i32, (spent, threads): &(Spent, Vec<(i32, Spent)>)) {
        let take =
            |share: &mut Share, spent: &Spent| share.elsewhere = share.elsewhere.minus(*spent);
        let mut of = lock(&self.of);
        let account = of.entry(pid).or_default();
        take(&mut account.own, spent);
        for (tid, spent) in threads {
            take(account.threads.entry(*tid).or_default(), spent);
        }
    }

    /// Adds the time used on other nodes to the image of a process, for a checkpoint. Returns that of the children
    /// that it has waited for.
    pub(crate) fn saved(&self, image: &mut Image, is_guest: bool) -> Spent {
        let mut of = lock(&self.of);
        settle(&mut of, image.pid);
        let Some(account) = of.get(&image.pid) else {
            return Spent::default();
        };
        let missing = |share: Share| match is_guest {
            true => share.all(),
            false => share.elsewhere,
        };
        image.spent = image.spent.plus(missing(account.own));
        for thread in &mut image.threads {
            let share = account.threads.get(&thread.tid).copied();
            thread.spent = thread.spent.plus(missing(share.unwrap_or_default()));
        }
        account.children
    }

    /// Takes in the image of a process that is restarted from a checkpoint, and the time of its `children`.
    pub(crate) fn restarted(&self, image: &Image, children: Spent) {
        let mut of = lock(&self.of);
        let account = of.entry(image.pid).or_default();
        account.add(image);
        account.children = children;
    }

    /// A body has ended that had used this.
    pub(crate) fn used(&self, pid: i32, used: Spent) {
        if let Some(account) = lock(&self.of).get_mut(&pid) {
            account.own.elsewhere = account.own.elsewhere.plus(used);
        }
    }

    /// Completes the account of a process that has ended, for the parent that waits for it.
    pub(crate) fn ended(&self, pid: i32) {
        let mut of = lock(&self.of);
        settle(&mut of, pid);
        if let Some(account) = of.get_mut(&pid) {
            account.has_ended = true;
            if account.as_child() == Spent::default() {
                of.remove(&pid);
            }
        }
    }

    /// Whether process `pid`, which migrates home with this image, has to stop there from now on
    /// where it asks for CPU time: it has asked, or it would miss many page faults.
    pub(crate) fn is_to_count(&self, image: &Image) -> bool {
        let of = lock(&self.of);
        let account = of.get(&image.pid);
        let (asks, is_counted) = account.map_or((false, false), |a| (a.asks, a.filter.is_some()));
        let before = account.map(Account::as_child).unwrap_or_default();
        let [minor, major, ..] = before.plus(image.spent).counts.events;
        !is_counted
            && (asks || image.asks_cpu_time || minor.saturating_add(major) >= FAULTS_MISSED_MAX)
    }

    /// Process `pid` has just got the filter by which it stops at home where it asks for CPU time.
    pub(crate) fn count(&self, pid: i32, had_no_new_privs: bool) {
        let filter = CountingFilter::installed(&sys::proc_text::status(pid), had_no_new_privs);
        lock(&self.of).entry(pid).or_default().filter = Some(filter);
    }

    /// Returns the peak of process `pid` and its children, if home's kernel does not know it.
    pub(crate) fn unshown_peak(&self, pid: i32) -> Option<u64> {
        let of = lock(&self.of);
        let account = of.get(&pid)?;
        let peak_bytes = account.as_child().counts.peak_bytes;
        let known_bytes = account.shown_bytes.max(account.own.home.counts.peak_bytes);
        (peak_bytes > known_bytes).then_some(peak_bytes)
    }

    /// Home's kernel has been shown `peak_bytes` for process `pid`.
    pub(crate) fn note_shown(&self, pid: i32, peak_bytes: u64) {
        if let Some(account) = lock(&self.of).get_mut(&pid) {
            account.shown_bytes = peak_bytes;
        }
    }

    /// Whether the process stops where it asks for CPU time.
    pub(crate) fn counts(&self, pid: i32) -> bool {
        lock(&self.of).get(&pid).is_some_and(|a| a.filter.is_some())
    }

    /// Returns the `status` of a thread of process `pid`, from `/proc`, as it would be without that filter.
    pub(crate) fn hide_filter(&self, pid: i32, status: String) -> String {
        let filter = lock(&self.of).get(&pid).and_then(|a| a.filter);
        filter
            .map(|filter| filter.hide_in(&status))
            .unwrap_or(status)
    }

    /// Takes in a prctl(2) that the filter has stopped in thread `tid` of process `pid`. Returns its result, unless the kernel's is right.
    pub(crate) fn prctl(&self, pid: i32, tid: i32, args: [u64; 5]) -> Option<u64> {
        let status = sys::proc_text::status(tid);
        lock(&self.of)
            .get_mut(&pid)?
            .filter
            .as_mut()?
            .prctl(args, &status)
    }

    /// Adds the time used elsewhere to the result of the call at whose end thread `tid` of process
    /// `pid`, which runs at home, is stopped.
    pub(crate) fn add_to_result(&self, pid: i32, tid: i32) -> std::io::Result<()> {
        let regs = ptrace::registers(tid)?;
        let waited = match (regs.orig_rax as i64, regs.rax as i64) {
            (libc::SYS_wait4, child @ 1..) => Some((child as i32, false, regs.r10)),
            (libc::SYS_waitid, 0) => {
                let mut child = [0; 4];
                vm::read(tid, regs.rdx.wrapping_add(INFO_PID as u64), &mut child)?;
                let stays = regs.r10 as i32 & libc::WNOWAIT != 0;
                Some((i32::from_ne_bytes(child), stays, regs.r8))
            }
            _ => None,
        };
        if let Some((child, stays, usage)) = waited {
            let used = self.waited_for(pid, child, stays);
            return cpu_time::add_to_usage_at(tid, usage, used);
        }
        let elsewhere = {
            let mut of = lock(&self.of);
            settle(&mut of, pid);
            of.get(&pid).map_or(Elsewhere::default(), |account| {
                let thread = account.threads.get(&tid);
                Elsewhere {
                    process: account.own.elsewhere,
                    thread: thread.map_or(Spent::default(), |share| share.elsewhere),
                    children: account.children,
                    counted_before: account.own.home,
                }
            })
        };
        cpu_time::add_to_result(tid, &regs, &elsewhere)
    }

    /// Ticks that process `pid`, or this thread of it, has used on nodes that it has left, and the
    /// children that it has waited for: user and system, twice.
    pub(crate) fn in_ticks(&self, pid: i32, thread: Option<i32>) -> [u64; 4] {
        let of = lock(&self.of);
        let Some(account) = of.get(&pid) else {
            return [0; 4];
        };
        let own = match thread {
            Some(tid) => account.threads.get(&tid).copied().unwrap_or_default(),
            None => account.own,
        };
        let (own, children) = (own.elsewhere, account.children);
        let all = [
            own.user_ns,
            own.system_ns,
            children.user_ns,
            children.system_ns,
        ];
        all.map(|ns| ns / TICK_NS)
    }

    /// Whether process `pid`, or a child that it has waited for, has used any time on another node.
    pub(crate) fn has_time_elsewhere(&self, pid: i32) -> bool {
        let mut of = lock(&self.of);
        settle(&mut of, pid);
        of.get(&pid)
            .is_some_and(|account| account.as_child() != Spent::default())
    }

    /// Time that process `pid` has used on nodes that it has left.
    pub(crate) fn elsewhere(&self, pid: i32) -> Spent {
        let of = lock(&self.of);
        of.get(&pid).map_or(Spent::default(), |a| a.own.elsewhere)
    }

    /// Adds to the details of a signal if it is a SIGCHLD, once. Returns whether that has changed them.
    pub(crate) fn add_to_details(&self, info: &mut [u8; 128]) -> bool {
        // From the kernel.
        if info.signal() != libc::SIGCHLD || info.code() <= 0 {
            return false;
        }
        let pid = info.sender();
        let mut of = lock(&self.of);
        let ended = of.get_mut(&pid).filter(|a| a.has_ended && !a.is_told);
        let used = match ended {
            Some(account) => {
                account.is_told = true;
                Some(account.own.elsewhere)
            }
            None => of.values_mut().find_map(|account| account.tell_late(pid)),
        };
        let used = used.unwrap_or_default();
        used.add_to_ticks(&mut info[INFO_TICKS..INFO_TICKS + 16]);
        used != Spent::default()
    }

    /// Adds to what a call of process `caller` has written to `data`.
    pub(crate) fn add_to(&self, caller: i32, call: &WireCall<'_>, result: i64, data: &mut [u8]) {
        let offset = |index: usize| call.offset(index);
        match i64::from(call.nr) {
            libc::SYS_wait4 if result > 0 => {
                let used = self.waited_for(caller, result as i32, false);
                add_to_usage(data, offset(3), used);
            }
            libc::SYS_waitid if result == 0 => {
                let pid = offset(2).and_then(|at| data.get(at + INFO_PID..)?.first_chunk::<4>());
                let Some(pid) = pid.map(|pid| i32::from_ne_bytes(*pid)) else {
                    return;
                };
                let stays = call.args[3] as i32 & libc::WNOWAIT != 0;
                let used = self.waited_for(caller, pid, stays);
                add_to_usage(data, offset(4), used);
            }
            libc::SYS_getrusage if result == 0 && call.args[0] as i32 == libc::RUSAGE_CHILDREN => {
                add_to_usage(data, offset(1), self.of_children(caller));
            }
            libc::SYS_times => {
                let children =
                    offset(0).and_then(|at| data.get_mut(at + TMS_CHILDREN..)?.get_mut(..16));
                if let Some(children) = children {
                    self.of_children(caller).add_to_ticks(children);
                }
            }
            _ => {}
        }
    }

    /// Time of a child, for the `caller` that has waited for it. The time of a child that has ended
    /// is added to the caller's, unless the child `stays` to be waited for.
    fn waited_for(&self, caller: i32, child: i32, stays: bool) -> Spent {
        let mut of = lock(&self.of);
        let Some(account) = of.get(&child) else {
            return Spent::default();
        };
        let used = account.as_child();
        if account.has_ended
            && !stays
            && let Some(account) = of.remove(&child)
        {
            of.entry(caller).or_default().take_over(child, &account);
        }
        used
    }

    /// Time on other nodes of the children that process `pid` has waited for.
    pub(crate) fn of_children(&self, pid: i32) -> Spent {
        let mut of = lock(&self.of);
        settle(&mut of, pid);
        of.get(&pid).map_or(Spent::default(), |a| a.children)
    }
}

fn add_to_usage(data: &mut [u8], at: Option<usize>, used: Spent) {
    if let Some(usage) = at.and_then(|at| data.get_mut(at..)) {
        used.add_to_rusage(usage);
    }
}

/// Finds children that a parent at home has waited for without a forwarded call: they are gone
/// then. Called when the parent asks for their time, and before it ends itself.
fn settle(of: &mut HashMap<i32, Account>, parent: i32) {
    let is_gone = |pid: &i32| !Path::new(&format!("/proc/{pid}")).exists();
    let is_ended_child = |account: &Account| account.has_ended && account.parent == parent;
    let ended = of.iter().filter(|(_, account)| is_ended_child(account));
    let gone: Vec<i32> = ended.map(|(pid, _)| *pid).filter(is_gone).collect();
    for pid in gone {
        pass_to_parent(of, pid);
    }
}

/// The account of a process that was waited for becomes its parent's.
fn pass_to_parent(of: &mut HashMap<i32, Account>, pid: i32) {
    let Some(account) = of.remove(&pid).filter(|account| account.has_ended) else {
        return;
    };
    if let Some(parent) = of.get_mut(&account.parent)
        && !ignores_children(account.parent)
    {
        parent.take_over(pid, &account);
    }
}

/// Whether a process ignores the end of its children: the kernel does not count them then.
fn ignores_children(pid: i32) -> bool {
    let status = sys::proc_text::status(pid);
    let ignored = set_field(&status, "SigIgn:");
    ignored.unwrap_or(0) & 1 << (libc::SIGCHLD - 1) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    const USED: Spent = Spent {
        user_ns: 70_000_000,
        system_ns: 20_000_000,
        counts: image::schema::Counts {
            peak_bytes: 1 << 20,
            events: [1; 6],
        },
    };
    // Above what any kernel gives.
    const PARENT: i32 = 1 << 30;
    const CHILD: i32 = PARENT + 1;

    #[test]
    fn cpu_time_of_a_child_is_its_parents_after_the_wait() {
        let accounts = Accounts::default();
        accounts.born(PARENT, 1);
        accounts.born(CHILD, PARENT);
        accounts.used(CHILD, USED);
        assert_eq!(accounts.waited_for(PARENT, CHILD, false), USED);
        // The child had only stopped.
        assert_eq!(accounts.of_children(PARENT), Spent::default());
        lock(&accounts.of).entry(CHILD).or_default().has_ended = true;
        assert_eq!(accounts.waited_for(PARENT, CHILD, true), USED);
        assert_eq!(accounts.waited_for(PARENT, CHILD, false), USED);
        assert_eq!(accounts.waited_for(PARENT, CHILD, false), Spent::default());
        assert_eq!(accounts.of_children(PARENT), USED);
    }

    #[test]
    fn a_vanished_child_was_waited_for() {
        let accounts = Accounts::default();
        accounts.born(PARENT, 1);
        accounts.born(CHILD, PARENT);
        accounts.used(CHILD, USED);
        accounts.ended(CHILD);
        assert_eq!(accounts.of_children(PARENT), USED);
        assert_eq!(accounts.elsewhere(CHILD), Spent::default());
    }

    #[test]
    fn nothing_is_kept_of_who_has_used_nothing() {
        let accounts = Accounts::default();
        accounts.born(CHILD, PARENT);
        accounts.ended(CHILD);
        accounts.used(CHILD, USED);
        assert!(lock(&accounts.of).is_empty());
    }

    #[test]
    fn details_of_a_child_have_its_time() {
        let accounts = Accounts::default();
        accounts.born(CHILD, PARENT);
        accounts.used(CHILD, USED);
        lock(&accounts.of).entry(CHILD).or_default().has_ended = true;
        let mut info = [0; 128];
        info[..4].copy_from_slice(&libc::SIGCHLD.to_ne_bytes());
        info[INFO_PID..INFO_PID + 4].copy_from_slice(&CHILD.to_ne_bytes());
        assert!(!accounts.add_to_details(&mut info));
        info[8] = 1;
        assert!(accounts.add_to_details(&mut info));
        assert_eq!((info[INFO_TICKS], info[INFO_TICKS + 8]), (7, 2));
        assert!(!accounts.add_to_details(&mut info));
    }

    #[test]
    fn details_of_a_child_that_was_waited_for_before_have_its_time() {
        let mut info = [0; 128];
        info[..4].copy_from_slice(&libc::SIGCHLD.to_ne_bytes());
        info[8] = 1;
        info[INFO_PID..INFO_PID + 4].copy_from_slice(&CHILD.to_ne_bytes());
        let accounts = Accounts::default();
        accounts.born(PARENT, 1);
        let end = |child: i32| {
            accounts.born(child, PARENT);
            accounts.used(child, USED);
            lock(&accounts.of).entry(child).or_default().has_ended = true;
            assert_eq!(accounts.waited_for(PARENT, child, false), USED);
        };
        end(CHILD);
        assert!(accounts.add_to_details(&mut info));
        assert_eq!((info[INFO_TICKS], info[INFO_TICKS + 8]), (7, 2));
        assert!(!accounts.add_to_details(&mut info));
        // Of another child with its pid, and when there have been many since.
        end(CHILD);
        accounts.born(CHILD, PARENT);
        assert!(!accounts.add_to_details(&mut info));
        end(CHILD);
        (1..=UNTOLD_MAX as i32).for_each(|more| end(CHILD + more));
        assert!(!accounts.add_to_details(&mut info));
    }
}
