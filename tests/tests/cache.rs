//! What a host keeps of its guests' files beyond their jobs: `mosctl cache`.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use testbed::cluster::{Cluster, Node};

const FILES: usize = 24;
const FILE_BYTES: usize = 100_000;

/// Two nodes. The second one may not use the files that it sees of the first, because others cannot read them. It may
/// cache them: they are in the job's project, all of which the umask has closed.
fn cluster(config: &str) -> Cluster {
    let cluster = Cluster::of(2, config);
    in_work(
        &cluster,
        &format!(
            "for n in $(seq {FILES}); do head -c {FILE_BYTES} /dev/urandom > $n; done; sleep 1.1"
        ),
    );
    cluster
}

fn in_work(cluster: &Cluster, script: &str) -> String {
    let top = cluster.directory().display();
    let before = format!(
        "umask 077; export HOMENODE_CACHE={top}/history; mkdir -p {top}/work; cd {top}/work"
    );
    cluster.node(1).script(&format!("{before}; {script}")).ok()
}

/// Reads all files on the second node, and returns the bytes that the job has sent there.
fn read_all(cluster: &Cluster) -> usize {
    let job = "mosexec --on n2 --lock --report -- sha256sum * 2> ../report";
    assert_eq!(in_work(cluster, job), in_work(cluster, "sha256sum *"));
    let carried = in_work(
        cluster,
        "awk '$2 == \"carried\" { print $3 $4 }' ../report | numfmt --from auto --suffix B",
    );
    carried
        .trim_end_matches(['B', '\n'])
        .parse()
        .expect("bytes")
}

fn cached_files(node: &Node) -> usize {
    let parts: Value = serde_json::from_str(&node.mosctl(&["cache", "--json"]).ok()).expect("JSON");
    let parts = parts.as_array().expect("a list").iter();
    parts
        .map(|part| part["files"].as_u64().expect("a count") as usize)
        .sum()
}

/// Runs the job until the second node has all its files.
fn fill(cluster: &Cluster) -> Vec<PathBuf> {
    assert!(read_all(cluster) > FILES * FILE_BYTES);
    let root = cluster.node(2).directory().join("state/cache");
    let entries = || {
        let partitions = fs::read_dir(&root).into_iter().flatten().flatten();
        let partitions = partitions.filter(|one| one.path().is_dir());
        let all =
            partitions.flat_map(|one| fs::read_dir(one.path()).expect("a partition").flatten());
        let ours = all.filter(|entry| {
            entry
                .metadata()
                .is_ok_and(|meta| meta.len() == FILE_BYTES as u64)
        });
        Vec::from_iter(ours.map(|entry| entry.path()))
    };
    testbed::cluster::wait_for(|| entries().len() == FILES, || format!("{:?}", entries()));
    entries()
}

#[test]
fn a_second_job_is_sent_only_what_has_changed() {
    let cluster = cluster("");
    fill(&cluster);
    assert!(cached_files(cluster.node(2)) >= FILES);
    assert!(cluster.node(2).mosctl(&["cache"]).ok().contains("n1"));
    in_work(
        &cluster,
        "echo more >> 7; printf x | dd of=8 conv=notrunc status=none",
    );
    let sent = read_all(&cluster);
    assert!(sent < FILES * FILE_BYTES / 2, "{sent}");
}

#[test]
fn the_last_file_that_a_job_reads_is_kept() {
    let mut cluster = cluster("");
    let host = cluster.node_mut(2);
    host.kill();
    host.launch(&[], &[("HOMENODE_FAULT", "slow-cache")]);
    cluster.await_up(2);
    fill(&cluster);
}

#[test]
fn a_long_file_that_was_read_is_not_sent_again() {
    const BYTES: usize = 20 << 20;
    let cluster = cluster("");
    in_work(
        &cluster,
        &format!("rm *; head -c {BYTES} /dev/urandom > long"),
    );
    assert!(read_all(&cluster) >= BYTES);
    let cached = || cluster.node(2).mosctl(&["cache", "--json"]).ok();
    let stored = || {
        in_work(
            &cluster,
            &format!(
                "find {} -size {BYTES}c",
                cluster.node(2).directory().display()
            ),
        )
    };
    testbed::cluster::wait_for(|| !stored().is_empty(), cached);
    let sent = read_all(&cluster);
    assert!(sent < BYTES / 4, "{sent}");
    in_work(
        &cluster,
        "printf x | dd of=long bs=1 seek=9999999 conv=notrunc status=none",
    );
    assert!(read_all(&cluster) >= BYTES);
}

#[test]
fn a_cleared_cache_is_filled_again() {
    let cluster = cluster("");
    fill(&cluster);
    drop(cluster.node(2).mosctl(&["cache", "--clear"]).ok());
    assert_eq!(cached_files(cluster.node(2)), 0);
    fill(&cluster);
}

#[test]
fn entries_of_earlier_releases_are_dropped_once_and_saved_changes_stay() {
    let cluster = cluster("");
    let earlier = cluster.node(2).directory().join("state/cache/00-1000");
    fs::create_dir_all(earlier.join("unsent")).expect("a partition");
    let files = ["00", "00.part", "unsent/changes"].map(|name| earlier.join(name));
    for file in &files {
        fs::write(file, "secret").expect("an entry");
    }
    fill(&cluster);
    assert_eq!(
        files.each_ref().map(|file| file.exists()),
        [false, false, true]
    );
    drop(cluster.node(2).mosctl(&["cache", "--clear"]).ok());
    fs::write(&files[0], "public").expect("an entry");
    fill(&cluster);
    assert!(files[0].exists() && files[2].exists());
}

#[test]
fn damaged_entries_are_fetched_again() {
    let cluster = cluster("");
    for (number, entry) in fill(&cluster).iter().enumerate() {
        match number % 4 {
            0 => fs::write(entry, vec![0; FILE_BYTES]),
            1 => fs::write(entry, "short"),
            2 => fs::remove_file(entry).and_then(|()| fs::create_dir(entry)),
            _ => {
                fs::remove_file(entry).and_then(|()| std::os::unix::fs::symlink("/dev/zero", entry))
            }
        }
        .expect("damage");
    }
    assert!(read_all(&cluster) > FILES * FILE_BYTES);
    in_work(
        &cluster,
        "find ../history -type f -exec sh -c 'head -c 9999 /dev/urandom > $0' {} ';'",
    );
    read_all(&cluster);
}

#[test]
fn a_cache_that_cannot_be_written_is_no_fault() {
    let cluster = cluster("");
    let root = cluster.node(2).directory().join("state/cache");
    fs::write(root, "no directory").expect("a file in its place");
    read_all(&cluster);
    assert!(read_all(&cluster) > FILES * FILE_BYTES);
}

#[test]
fn the_configuration_turns_it_off() {
    let cluster = cluster("[guests]\ncache_mib = 0");
    read_all(&cluster);
    assert!(read_all(&cluster) > FILES * FILE_BYTES);
    assert_eq!(cached_files(cluster.node(2)), 0);
}

#[test]
fn a_library_crosses_once_for_all_processes_and_jobs() {
    let cluster = Cluster::of(2, "");
    let script = r#"head -c 24M /dev/urandom > blob
        echo '__asm__(".section .rodata; .incbin \"blob\"; .text"); int f(void) { return 0; }' | gcc -shared -o libbig.so -x c -
        echo 'int f(void); int main(void) { return f(); }' | gcc -o tool -x c - -L. -lbig -Wl,-rpath,$PWD
        for job in 1 2; do seq 3 | mosexec --on n2 --lock --report xargs -P3 -n1 ./tool 2> report$job & done; wait
        awk '$2 == "carried" && $4 == "MiB" { sum += $3 } END { print int(sum / 24) }' report?"#;
    assert_eq!(in_work(&cluster, script), "1\n");
}

/// The tree has more files than the home proxy may have open.
#[test]
fn a_second_walk_of_a_tree_sees_later_changes() {
    let script = r#"set -e; for d in $(seq 100); do mkdir -p tree/$d; (cd tree/$d; seq 30 | xargs touch); done; sleep 1.1
        ulimit -n 2048
        walk='find tree -type f -printf "%p %s\n"'
        mosexec --on n2 --lock sh -c "$walk > first; cat tree/*/7; echo a | tee tree/9?/9 > /dev/null; $walk > second"
        eval "$walk" | cmp - second"#;
    assert_eq!(in_work(&Cluster::of(2, ""), script), "");
}

/// A guest maps and unmaps ten times the limit, and keeps all descriptors open. Its host may hold the limit, the slack of two
/// evictions, and the files in use: in the cache, and in files without a name.
fn maps_ten_times_the_limit(file_mib: usize) {
    const LIMIT_MIB: usize = 16;
    let cluster = Cluster::of(2, &format!("[guests]\ncache_mib = {LIMIT_MIB}"));
    let cache = cluster.node(2).directory().join("state/cache");
    let (cache, count) = (cache.display(), 10 * LIMIT_MIB / file_mib);
    let guest = r#"import mmap, os, sys
def mapped(name):
    fd = os.open(name, os.O_RDONLY); memory = mmap.mmap(fd, 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
    assert memory[:len(name)] == name.encode()
    return memory
first = mapped("0")
for line in sys.stdin:
    [mapped(name) for name in line.split()]; print(flush=True)
assert os.getcwd() + "/0" in open("/proc/self/maps").read() and first[:1] == b"0""#;
    let driver = format!(
        r#"import glob, os, subprocess, sys, time
def held():
    files = {{}}
    for path in glob.glob("/proc/[0-9]*/fd/*") + glob.glob("{cache}/*/*"):
        try:
            if (os.readlink(path) if os.path.islink(path) else path).startswith(("/memfd:homenode-file", "{cache}")):
                status = os.stat(path); files[status.st_dev, status.st_ino] = status.st_blocks / 2048
        except OSError: pass
    return sum(files.values())
guest = subprocess.Popen(sys.argv[1:], stdin=-1, stdout=-1, text=True)
def have_mapped(numbers): print(*numbers, file=guest.stdin, flush=True); assert guest.stdout.readline()
for number in range(1, {count}):
    have_mapped([number])
    assert {file_mib} <= held() <= {LIMIT_MIB} * 1.125 + 3 * {file_mib}, (number, held())
have_mapped(range(1, {count} // 3))
while held() > {LIMIT_MIB} * 1.125 + 2 * {file_mib}: time.sleep(0.1)
guest.stdin.close(); sys.exit(guest.wait())"#
    );
    let script = format!(
        "for n in $(seq 0 {count}); do echo $n > $n; truncate -s {file_mib}M $n; done
        python3 -c '{driver}' mosexec --on n2 --lock --verbose -- python3 -c '{guest}' 2>&1"
    );
    let said = in_work(&cluster, &script);
    assert!(!said.contains("moved home"), "{said}");
}

#[test]
fn a_long_job_stays_within_the_limit() {
    maps_ten_times_the_limit(2);
}

#[test]
fn copies_in_memory_stay_within_the_limit() {
    // Too large for an entry.
    maps_ten_times_the_limit(5);
}
