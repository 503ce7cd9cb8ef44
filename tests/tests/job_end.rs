//! When the command has ended, its job holds nothing of the user's.

use testbed::cluster::Cluster;

/// Runs a `job` with a disk, which must not be busy afterwards. The unmount follows the wait without a fork between them.
pub(crate) fn with_disk(job: &str) -> String {
    format!(
        r#"cat > job <<'END'
mount -t tmpfs --mkdir none disk; seq 30 | split -l1 - disk/; cp /usr/bin/md5sum disk/sum
{job}
END
unshare $([ $(id -u) = 0 ] || echo --map-root-user) --mount perl -e 'system "bash", "job"; $status = $?; print syscall(166, $name = "disk", 0) ? "$!" : "free", " $status\n"'"#
    )
}

fn frees_disk(job: &str, status: i32) {
    let said = Cluster::empty().prepare("").script(&with_disk(job)).ok();
    assert_eq!(said, format!("free {status}\n"), "{job}");
}

const GUEST: &str = "mosexec --embedded 2 --on 2";

#[test]
fn a_disk_can_be_unmounted_however_it_was_used() {
    for job in [
        format!("exec {GUEST} md5sum disk/* > /dev/null"),
        format!("exec {GUEST} disk/sum < disk/aa > disk/out 2> disk/errors"),
        format!("cd disk; exec {GUEST} --survive --stats stats sh -c 'cat a* > all'"),
        format!("HOMENODE_CACHE=$PWD/disk/cache TMPDIR=$PWD/disk exec {GUEST} -j python3 -c pass"),
        "cd disk; exec mosexec --embedded 2 true".to_owned(),
    ] {
        frees_disk(&job, 0);
    }
}

#[test]
fn so_it_can_however_the_command_has_ended() {
    let begins = "import glob, os, threading, time; [open(name, 'rb').read() for name in glob.glob('disk/*')]; \
                  threading.Thread(target=time.sleep, args=[999]).start()";
    for (end, status) in [
        ("os._exit(3)", 3 << 8),
        ("os.kill(os.getpid(), 9)", 9),
        ("os.kill(os.getpid(), 15)", 15),
    ] {
        frees_disk(
            &format!("exec {GUEST} python3 -c \"{begins}; {end}\""),
            status,
        );
    }
}

#[test]
fn a_process_that_is_left_running_holds_only_its_own_files() {
    frees_disk(
        &format!("exec {GUEST} sh -c 'sleep 2 & md5sum disk/*' > /dev/null"),
        0,
    );
}

/// As process 1, perl can wait for all helpers of the job.
#[test]
fn no_file_appears_in_a_directory_that_is_removed_at_once() {
    let script = r#"for options in '--on 2' -j --best; do
            mkdir own; HOME=$PWD/own HOMENODE_CACHE=$PWD/own/cache TMPDIR=$PWD/own unshare $([ $(id -u) = 0 ] || echo --map-root-user) --pid --fork --mount-proc perl -e \
                'system @ARGV; rename "own", "gone"; $before = `find gone`; 1 while wait > 0; print -e "own" ? `find own` : grep { index($before, $_) < 0 } `find gone`' \
                mosexec --embedded 2 $options sh -c 'python3 -c pass'
            rm -r gone
        done"#;
    assert_eq!(Cluster::empty().prepare("").script(script).ok(), "");
}
