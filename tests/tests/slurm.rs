//! Jobs of Slurm: Debian's own slurmctld and three slurmd, each on a host of its own, with the limits that
//! Slurm sets by cgroups. The jobs are those of an ordinary user without a runtime directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use homenode_tests::{CleanEnvironment, PATH, mosexec, tool};
use tempfile::TempDir;
use testbed::cluster::wait_for;
use testbed::hosts::Network;

/// Required programs, and where Debian has them.
const TOOLS: [&str; 5] = ["slurmctld", "slurmd", "srun", "munged", "setpriv"];
/// Programs of Homenode that a job needs.
const PROGRAMS: [&str; 5] = [
    "mosexec",
    "mosd",
    "mosctl",
    "homenode-homeproxy",
    "homenode-runtime",
];
/// The user of the jobs: nobody.
const USER: &str = "65534";

/// Starts Slurm on a host, whose number and directory are the arguments. Its cgroups begin below those that the
/// tests run in: as on another machine, nothing above them can be seen.
const HOST: &str = r#"
set -e
hostname "n$1"
cd /sys/fs/cgroup
mkdir /run/munge
controllers='cpuset memory freezer'
for controller in $controllers; do
    own=$(sed -n "s/^[0-9]*:$controller:\(.*\)/\1/p" /proc/self/cgroup)
    group=/sys/fs/cgroup/$controller${own%/}/$3-n$1
    mkdir "$group"
    if [ $controller = cpuset ]; then
        for file in cpuset.cpus cpuset.mems; do cat "$group/../$file" >"$group/$file"; done
    fi
    echo $$ >"$group/cgroup.procs"
done
exec unshare --cgroup bash -ec '
    cd /
    umount -l /sys/fs/cgroup
    mount -t tmpfs cgroups /sys/fs/cgroup
    for controller in '"$controllers"'; do
        mkdir /sys/fs/cgroup/$controller
        mount -t cgroup -o $controller $controller /sys/fs/cgroup/$controller
    done
    echo 1 >/sys/fs/cgroup/cpuset/cgroup.clone_children
    munged --force --key-file="$2/munge.key" --seed-file=/run/munge/seed --log-file=/run/munge/log \
        --pid-file=/run/munge/pid
    [ "$1" != 1 ] || slurmctld
    slurmd
' host "$@"
"#;

const CONFIGURATION: &str = "
ClusterName=test
SlurmctldHost=n1(10.77.0.1)
SlurmUser=root
StateSaveLocation=DIRECTORY/state
SlurmdSpoolDir=DIRECTORY/spool-%n
SlurmctldLogFile=DIRECTORY/slurmctld.log
SlurmdLogFile=DIRECTORY/slurmd-%n.log
SlurmctldPidFile=/run/slurmctld.pid
SlurmdPidFile=/run/slurmd.pid
ProctrackType=proctrack/cgroup
TaskPlugin=task/cgroup,task/affinity
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
MpiDefault=none
KillWait=5
NodeName=n[1-3] NodeAddr=10.77.0.[1-3] CPUs=1 RealMemory=4000
PartitionName=all Nodes=n[1-3] Default=YES
";

/// Slurm on three hosts.
struct Slurm {
    /// Goes first, and all that runs on it.
    hosts: Option<Network>,
    directory: TempDir,
    /// Name of the cgroups, without the host's.
    groups: String,
}

impl Slurm {
    /// `None`: it cannot be had here, which is said.
    fn start() -> Option<Slurm> {
        let has_memory_controller =
            Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes").exists();
        let missing = TOOLS.iter().find(|name| tool(name).is_none());
        if missing.is_some() || !has_memory_controller {
            eprintln!(
                "NOT RUN: it needs {} and cgroups of version 1",
                TOOLS.join(", ")
            );
            return None;
        }
        let hosts = Network::of(3)?;
        let directory = TempDir::with_prefix("homenode-slurm-").expect("a directory");
        let path = directory.path();
        let open = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o755));
        open(path).expect("a directory of our own");
        let write =
            |name: &str, text: &str| fs::write(path.join(name), text).expect("a file of our own");
        write(
            "slurm.conf",
            &CONFIGURATION.replace("DIRECTORY", &path.display().to_string()),
        );
        write(
            "cgroup.conf",
            "CgroupPlugin=cgroup/v1\nConstrainCores=yes\nConstrainRAMSpace=yes\n",
        );
        write("munge.key", &"a key of this test only ".repeat(10));
        fs::set_permissions(path.join("munge.key"), fs::Permissions::from_mode(0o600))
            .expect("a file of our own");
        for name in PROGRAMS {
            fs::copy(mosexec().with_file_name(name), path.join(name))
                .expect("a program that was built");
        }
        fs::create_dir(path.join("job")).expect("a directory of our own");
        fs::set_permissions(path.join("job"), fs::Permissions::from_mode(0o777))
            .expect("a directory of our own");
        let groups = path.file_name().expect("a name").display().to_string();
        let slurm = Slurm {
            hosts: Some(hosts),
            directory,
            groups,
        };
        for number in 1..=3 {
            let number = number.to_string();
            let shown = slurm.directory.path().display().to_string();
            let words = [
                "unshare",
                "--uts",
                "bash",
                "-c",
                HOST,
                "host",
                &number,
                &shown,
                &slurm.groups,
            ];
            slurm.run(number.parse().expect("a number"), &words);
        }
        wait_for(
            || slurm.run(1, &["sinfo", "--noheader", "--format=%T %D"]) == "idle 3\n",
            || slurm.run(1, &["sinfo", "--list-reasons"]),
        );
        Some(slurm)
    }

    fn hosts(&self) -> &Network {
        self.hosts.as_ref().expect("they are there until the end")
    }

    fn job_file(&self, name: &str) -> PathBuf {
        self.directory.path().join("job").join(name)
    }

    /// Runs a command on a host. Returns its output.
    fn run(&self, number: usize, words: &[&str]) -> String {
        let entrance = self.hosts().entrance(number);
        let done = Command::new(&entrance[0])
            .args(&entrance[1..])
            .args(["env", "-C"])
            .arg(self.directory.path().join("job"))
            .args(words)
            .clean_env()
            .env(
                "PATH",
                format!("{}:{PATH}", self.directory.path().display()),
            )
            .env("SLURM_CONF", self.directory.path().join("slurm.conf"))
            .env("HOME", "/nonexistent")
            .output()
            .expect("nsenter");
        assert!(done.status.success(), "{words:?}: {done:?}");
        String::from_utf8_lossy(&done.stdout).into_owned()
    }

    /// Submits a script as a job on all nodes, with so much memory on each.
    fn submit(&self, options: &[&str], script: &str) -> String {
        fs::write(self.job_file("script"), format!("#!/bin/sh\n{script}"))
            .expect("a file of our own");
        let user = [
            "setpriv",
            "--reuid",
            USER,
            "--regid",
            USER,
            "--clear-groups",
        ];
        let job = [
            "sbatch",
            "--parsable",
            "--nodes=3",
            "--mem=700",
            "--output=output",
        ];
        self.run(1, &[&user[..], &job, options, &["script"]].concat())
    }

    /// Waits until nothing of Homenode is left on any host.
    fn await_nothing_left(&self) {
        let left = || {
            let all = (1..=3).flat_map(|number| self.hosts().processes(number));
            let ours = all.filter(|name| {
                name.starts_with("mos") || name.starts_with("homenode") || name == "sleep"
            });
            ours.collect::<Vec<String>>()
        };
        wait_for(|| left().is_empty(), || format!("{:?}", left()));
    }
}

impl Drop for Slurm {
    fn drop(&mut self) {
        drop(self.hosts.take());
        let script = format!(
            "find /sys/fs/cgroup/*/ -depth -type d -path '*/{}-n*' -exec rmdir {{}} +",
            self.groups
        );
        let _ = Command::new("sh").args(["-c", &script]).status();
    }
}

#[test]
fn a_job_uses_all_of_its_nodes() {
    let Some(slurm) = Slurm::start() else { return };
    let script = "
        set -e
        test -z \"$XDG_RUNTIME_DIR\"
        # The others share the daemons that it has started.
        mosexec --slurm --home -- sleep 1000 & first=$!
        for node in n1 n2 n3; do mosexec --slurm -v --on $node -- echo there 2>&1; done
        # Another step of the job waits for none of these.
        mosexec --slurm --on n2 -- srun --ntasks-per-node=1 echo step
        mosexec --slurm --home -- mosctl nodes
        mosexec --slurm -- sh -c 'for n in 1 2 3 4; do (seq 100000 | md5sum) & done; wait'
        kill $first
        echo ends";
    let _ = slurm.submit(&["--wait"], script);
    let said = fs::read_to_string(slurm.job_file("output")).expect("its output");
    for node in ["n1", "n2", "n3"] {
        let expected = format!("mosexec: runs on node {node}\nthere\n");
        assert!(said.contains(&expected), "{said}");
        // What the job has of the node, and not what the node has.
        let mut lines = said
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        let line = lines.find(|words| words.first() == Some(&node) && words.len() > 6);
        let line = line.unwrap_or_else(|| panic!("{node} in {said}"));
        assert_eq!((line[2], line[3], line[6]), ("up", "1", "700"), "{said}");
    }
    assert!(
        said.contains("step\nstep\nstep\n") && said.ends_with("ends\n"),
        "{said}"
    );
    slurm.await_nothing_left();
}

#[test]
fn tasks_run_on_the_other_nodes() {
    let Some(slurm) = Slurm::start() else { return };
    let script = "echo 'for (1..5e6) {} open F, q(>>), q(log); print F 1' > program
        mosexec --slurm --tasks --spare-home --report sh -c 'for n in 1 2 3; do perl program; done'; cat log";
    let _ = slurm.submit(&["--wait"], script);
    let said = fs::read_to_string(slurm.job_file("output")).expect("its output");
    assert!(
        said.contains("tasks on hosts   2,") && said.ends_with("111"),
        "{said}"
    );
    slurm.await_nothing_left();
}

#[test]
fn the_login_node_computes_nothing() {
    let Some(slurm) = Slurm::start() else { return };
    let said = slurm.run(
        1,
        &[
            "salloc",
            "--quiet",
            "--nodelist=n[2-3]",
            "mosexec",
            "--slurm",
            "-j",
            "mosctl",
            "cores",
        ],
    );
    assert_eq!(said, "2\n");
}

#[test]
fn a_guest_above_the_jobs_memory_is_explained() {
    let Some(slurm) = Slurm::start() else { return };
    let script = "mosexec --slurm --on n2 --lock perl -e '$x = 1 x (1 << 30); $y = $x . 1'; true";
    let _ = slurm.submit(&["--wait", "--mem=200"], script);
    let said = fs::read_to_string(slurm.job_file("output")).expect("its output");
    assert!(said.contains("for lack of memory"), "{said}");
}

#[test]
fn the_recipe_for_checkpoints_works_as_printed() {
    let Some(slurm) = Slurm::start() else { return };
    let page = include_str!("../../docs/reference/sites.md");
    let recipe = Vec::from_iter(
        page.lines()
            .filter(|line| line.starts_with("sbatch") && line.contains("checkpoint")),
    );
    let program = "#!/bin/sh\necho begun >> steps; until [ -e end ]; do sleep 0.1; done; echo finished >> steps";
    fs::write(slurm.job_file("compute"), program).expect("a file of our own");
    fs::set_permissions(slurm.job_file("compute"), fs::Permissions::from_mode(0o755))
        .expect("the same");
    let submit = |line| {
        let said = slurm.run(
            1,
            &[
                "setpriv",
                "--reuid",
                USER,
                "--regid",
                USER,
                "--clear-groups",
                "sh",
                "-c",
                line,
            ],
        );
        said.split_whitespace().last().expect("a job id").to_owned()
    };
    let steps = || fs::read_to_string(slurm.job_file("steps")).unwrap_or_default();
    let outputs = || slurm.run(1, &["sh", "-c", "cat slurm-*.out; squeue"]);
    let job = submit(recipe[0]);
    wait_for(|| steps() == "begun\n", outputs);
    slurm.run(1, &["scancel", "--batch", "--signal=USR1", &job]);
    wait_for(
        || slurm.run(1, &["squeue", "--noheader"]).is_empty(),
        outputs,
    );
    fs::write(slurm.job_file("end"), "").expect("a file of our own");
    submit(recipe[1]);
    wait_for(|| steps() == "begun\nfinished\n", outputs);
}

#[test]
fn nothing_is_left_of_a_job_that_is_cancelled() {
    let Some(slurm) = Slurm::start() else { return };
    let job = slurm.submit(&[], "mosexec --slurm --on n2 -- sleep 1000");
    wait_for(
        || slurm.hosts().processes(2).contains(&"sleep".to_owned()),
        || fs::read_to_string(slurm.job_file("output")).unwrap_or_default(),
    );
    slurm.run(1, &["scancel", job.trim()]);
    slurm.await_nothing_left();
}

/// The login node is n1, whose shell stands in for ssh.
#[test]
fn a_whole_job_waits_in_the_queue_and_gives_its_node_back() {
    let Some(slurm) = Slurm::start() else { return };
    let script = r#"export HOME=$PWD HOMENODE_SSH='sh -c "exec sh" --'
        await() { until eval "$1"; do sleep 0.05; done; }
        job() { mosexec --whole --ssh login --via 'srun -w n2 --mem=700' "$@"; }
        mkdir data; head -c 5000000 /dev/urandom > given
        blocker=$(sbatch --parsable -w n2 --wrap 'sleep 1000'); await '[ $(squeue -ho %t) = R ]'
        set -m; job true 2> first & await 'grep -sq queued first'; kill -INT -$!; wait; set +m
        await '[ $(squeue -h | wc -l) = 1 ]'
        job --there lent=data sh -c 'cp given lent; cp lent/given made; ls /sys/fs/cgroup/memory/slurm*/uid* | grep -c job' 2> second &
        await 'grep -sq queued second'; scancel $blocker; wait $! || cat second
        cmp given made && cmp given data/given && grep -c 'has been allocated' second
        await '[ -z "$(squeue -h)" ]'
        job sh -c 'touch begun; exec sleep 1000' 2> third & await '[ -e begun ]'; scancel $(squeue -ho %i)
        wait $! || grep -qi 'cancelled\|terminated' third && echo told || cat third"#;
    let user = [
        "setpriv",
        "--reuid",
        USER,
        "--regid",
        USER,
        "--clear-groups",
    ];
    assert_eq!(
        slurm.run(1, &[&user[..], &["bash", "-c", script]].concat()),
        "1\n1\ntold\n"
    );
    slurm.await_nothing_left();
}

#[test]
fn a_detached_job_keeps_its_node_without_home_and_gives_it_back_at_its_end() {
    let Some(slurm) = Slurm::start() else { return };
    let script = r#"export HOME=$PWD HOMENODE_SSH='setsid -fw sh -c "exec sh" --'
        await() { until eval "$1"; do sleep 0.05; done; }
        job() { mosexec -q --whole --ssh login --via 'srun -w n2 --mem=700' --there lent=data --detach "$@" || exit; }
        away() { pkill -9 homenode-whole; await '! pgrep homenode- > /dev/null'; }
        wait_for='echo * > /dev/null; cat /proc/$$/exe $(grep -o "/.*libc.*" /proc/$$/maps) > /dev/null; /bin/sleep 0;
            echo begun > lent/$0; until [ -e lent/go ]; do /bin/sleep 0.1; done'
        mkdir data; job first sh -c "$wait_for; echo made > file; echo done" first; await '[ -e data/first ]'
        away; squeue -ho %t; mosexec -q --whole --attach first & await 'pgrep homenode-whole > /dev/null'; touch data/go; wait $!
        cat file; await '[ -z "$(squeue -h)" ]'; rm data/go
        job second sh -c "trap 'echo saved > last; exit 9' TERM; $wait_for" second; await '[ -e data/second ]'
        away; scancel $(squeue -ho %i); await '[ -z "$(squeue -h)" ]'
        mosexec -q --whole --attach second 2> /dev/null; echo $?; cat last"#;
    let user = [
        "setpriv",
        "--reuid",
        USER,
        "--regid",
        USER,
        "--clear-groups",
    ];
    let said = slurm.run(1, &[&user[..], &["bash", "-c", script]].concat());
    assert_eq!(said, "R\ndone\nmade\n9\nsaved\n");
    slurm.await_nothing_left();
}
