//! `mosexec --survive`: guests continue when their host is lost, and no effect is lost or made twice.

use std::fs;

use homenode_tests::cluster::wait_for;
use homenode_tests::{Case, Outcome, Running, Way, guest};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Runs chains of so many `links`, which must stay whole. Returns the number of hosts that were lost.
fn run_chains(links: &str, fault: &str, way: Way, options: &[&str]) -> usize {
    let case = guest("survive_chain")
        .argument(links)
        .env("HOMENODE_FAULT", fault);
    let options = ["--verbose", "--lock"].iter().chain(options);
    let case = options.fold(case, |case, option| case.option(option));
    let outcome = Running::start(&case, way).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert!(
        outcome.status.as_shell() == 0 && outcome.files.is_empty() && outcome.problems.is_empty(),
        "{fault} {:?} {:?} {:?}\n{said}",
        outcome.status,
        outcome.files,
        outcome.problems
    );
    (2..=4)
        .filter(|node| said.contains(&format!("node {node} is lost")))
        .count()
}

/// Runs chains until hosts have been lost so many times.
fn chains(losses_min: usize) {
    let (mut losses, mut runs) = (0, 0);
    while losses < losses_min {
        losses += run_chains("25", "", Way::Dying, &[]);
        runs += 1;
        assert!(runs < 10 * losses_min, "hosts are not lost");
    }
    println!("{losses} losses in {runs} runs");
}

/// Loses each host at each moment of a move and a snapshot, when that comes for the Nth time.
fn crashes(times: impl Iterator<Item = u32>) {
    for time in times {
        for moment in protocol::fault_injection::CRASHES {
            let fault = format!("{moment}:{time}");
            let losses = run_chains("6", &fault, Way::Wandering, &["--survive"]);
            assert!(losses > 0 || time > 2, "{fault} has not come");
        }
    }
}

#[test]
fn chains_stay_whole_at_every_moment() {
    crashes(2..=2);
}

#[test]
fn campaign_of_moments() {
    crashes(1..=12);
}

#[test]
fn chains_stay_whole() {
    chains(6);
}

/// `$LOSSES` replaces their number.
#[test]
fn campaign_of_chains() {
    let losses = std::env::var("LOSSES")
        .ok()
        .and_then(|text| text.parse().ok());
    chains(losses.unwrap_or(200));
}

/// A Python program whose host is to be lost between `before` and `after`. Its standard input is the file `full`.
fn python(before: &str, after: &str) -> Case {
    let program = format!(
        "import os, signal, time\n{before}\nos.close(os.open('ready', os.O_WRONLY | os.O_CREAT))\n\
         while not os.path.exists('over'): time.sleep(0.01)\n{after}"
    );
    Case::new(["python3", "-BS", "-c", &program])
        .option("--survive")
        .option("--lock")
        .option("--verbose")
        .around(r#"printf 0123456789 > full; exec "$@" < full"#)
}

/// Loses the host, with `meanwhile` just before. Returns the status, the output, and what mosexec has said.
fn lose_host(case: &Case, meanwhile: impl Fn(&Running, &dyn Fn())) -> (i32, String, String) {
    let running = Running::start(case, Way::Elsewhere);
    let runtime = running.await_processes("homenode-runtime")[0].pid;
    let has_failed = || !fs::exists(format!("/proc/{runtime}/exe")).unwrap_or(false);
    wait_for(
        || running.work().join("ready").exists() || has_failed(),
        || "it is not ready".to_owned(),
    );
    meanwhile(&running, &|| send(runtime, Signal::SIGKILL));
    fs::write(running.work().join("over"), "").expect("a file of our own");
    let Outcome {
        status,
        stdout,
        stderr,
        problems,
        ..
    } = running.finish();
    assert_eq!(problems, Vec::<String>::new());
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    println!("{}", text(&stderr));
    (status.as_shell(), text(&stdout), text(&stderr))
}

fn send(pid: i32, signal: Signal) {
    // ESRCH: the program has failed.
    let _ = kill(Pid::from_raw(pid), signal);
}

/// Returns the output of a program that has continued from a snapshot.
fn continued(case: &Case, meanwhile: impl Fn(&Running, &dyn Fn())) -> String {
    let (status, output, said) = lose_host(case, meanwhile);
    assert!(
        status == 0 && said.contains("from its snapshot"),
        "{status} {output}"
    );
    output
}

#[test]
fn effects_are_made_once() {
    let before = "\
print('once', flush=True)
first = os.read(0, 3)
os.mkdir('directory')
os.chdir('directory')
os.rename('../full', 'moved')
ends = os.pipe()
os.write(ends[1], b'piped')
with open('log', 'a') as log: log.write('line')
os.chdir('..')";
    let after = "print(first, os.read(0, 3), os.read(ends[0], 99), open('directory/log').read())";
    assert_eq!(
        continued(&python(before, after), |_, cut| cut()),
        "once\nb'012' b'345' b'piped' line\n"
    );
}

#[test]
fn memory_is_as_in_the_last_of_many_snapshots() {
    let before = "\
import hashlib, mmap, random
areas = [mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE) for _ in range(4)]
for _ in range(20):
    area = random.choice(areas)
    at = random.randrange(200) * 4096
    area[at:at + 9000] = random.randbytes(9000)
    random.choice(areas).madvise(mmap.MADV_DONTNEED, random.randrange(200) * 4096, 8192)
    area.resize(len(area) + 4096 * random.randrange(300))
    areas.append(mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE))
    digest = lambda: hashlib.md5(b''.join(area[:1 << 20] for area in areas)).digest()
    os.chdir('.')
last = digest()
os.chdir('.')";
    assert_eq!(
        continued(&python(before, "print(last == digest())"), |_, cut| cut()),
        "True\n"
    );
}

#[test]
fn a_guest_that_its_host_kills_continues() {
    let case = python("print('once', flush=True)", "print('end')");
    let output = continued(&case, |running, _| {
        let runtime = running.processes("homenode-runtime")[0].pid;
        let children = |pid: i32| fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let child = |pid| children(pid).ok()?.split_whitespace().next()?.parse().ok();
        send(
            child(runtime).and_then(child).expect("a body"),
            Signal::SIGKILL,
        );
    });
    assert_eq!(output, "once\nend\n");
}

#[test]
fn a_stopped_process_continues_when_it_is_told_to() {
    let case = python("print('once', flush=True)", "print('end')");
    let output = continued(&case, |running, cut| {
        send(running.pid(), Signal::SIGSTOP);
        let status = || fs::read_to_string(format!("/proc/{}/status", running.pid()));
        let is_stopped = || status().is_ok_and(|text| text.contains("stop"));
        wait_for(is_stopped, || "it does not stop".to_owned());
        cut();
        send(running.pid(), Signal::SIGCONT);
    });
    assert_eq!(output, "once\nend\n");
}

#[test]
fn what_cannot_be_covered_ends_and_says_why() {
    let mapped = "import mmap; file = open('full', 'r+b'); memory = mmap.mmap(file.fileno(), 0); print('once', flush=True)";
    let no_room = python("print('once', flush=True)", "").env("HOMENODE_FAULT", "store");
    for (case, why) in [
        (python(mapped, ""), "shared file"),
        (no_room, "cannot be written"),
    ] {
        let (status, output, said) = lose_host(&case, |running, cut| {
            let pid = running.pid().to_string();
            let mosps = homenode_tests::mosexec().with_file_name("mosps");
            let shown = std::process::Command::new(mosps)
                .args(["--why", &pid])
                .output();
            let shown = String::from_utf8_lossy(&shown.expect("mosps").stdout).into_owned();
            assert!(shown.contains("exposed") && shown.contains(why), "{shown}");
            cut();
        });
        assert_eq!((status, output.as_str()), (137, "once\n"));
        assert!(said.contains("since it was exposed"));
    }
}

#[test]
fn a_process_that_needs_many_snapshots_goes_home() {
    let program = "import os\nwhile not os.path.exists('over'): os.chdir('.')";
    let case = Case::new(["python3", "-BS", "-c", program])
        .option("--survive")
        .option("--verbose")
        .around(r#""$@" 2>&1 | { grep -m1 'snapshots take'; touch over; cat > /dev/null; }"#);
    let outcome = Running::start(&case, Way::Elsewhere).finish();
    assert!(
        outcome.problems.is_empty() && !outcome.stdout.is_empty(),
        "{outcome:?}"
    );
}

/// Spawned workers share named semaphores, which no snapshot holds.
#[test]
fn a_pool_that_can_have_no_snapshot_runs_to_its_end() {
    let program = "\
import multiprocessing, time
with multiprocessing.get_context('spawn').Pool(2) as pool:
    print(len(pool.map(time.sleep, [0.2] * 50, 1)))";
    let case = Case::new(["python3", "-BS", "-c", program]);
    let case = case.says("50").option("--survive").option("--lock");
    homenode_tests::check(Way::Elsewhere, &case);
}

#[test]
fn a_pool_continues_together() {
    let program = "\
import multiprocessing, os, time
def work(n):
    time.sleep(0.05)
    return n * n
with multiprocessing.Pool(2) as pool:
    rounds = 0
    while not os.path.exists('over') or rounds < 2:
        assert pool.map(work, range(4), 1) == [0, 1, 4, 9]
        rounds += os.path.exists('over')
        os.close(os.open('ready', os.O_WRONLY | os.O_CREAT))
print('end')";
    let case = Case::new(["python3", "-BS", "-c", program])
        .option("--survive")
        .option("--lock")
        .option("--verbose");
    let output = continued(&case, |running, cut| {
        let mosps = homenode_tests::mosexec().with_file_name("mosps");
        let is_covered_guest = || {
            let pid = running.pid().to_string();
            let shown = std::process::Command::new(&mosps)
                .args(["--why", &pid])
                .output();
            let shown = String::from_utf8_lossy(&shown.expect("mosps").stdout).into_owned();
            shown.contains("node 2") && !shown.contains("exposed") && !shown.contains("transit")
        };
        wait_for(is_covered_guest, || {
            "the pool does not leave home".to_owned()
        });
        cut();
    });
    assert_eq!(output, "end\n");
}
