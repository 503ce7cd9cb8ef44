//! A home whose files are on a network file system: sshfs over a pipe. Writing into its server's directory stands for another
//! machine.

use testbed::cluster::Cluster;

const MOUNT: &str = r#"set -e
mkdir -p server/sub mounted
for n in $(seq 20); do echo old > server/sub/$n; done
find server | xargs touch -d 2020-01-01
printf '#!/bin/sh\necho $$ > %s/pid\nexec /usr/lib/openssh/sftp-server\n' $PWD > sftp; chmod +x sftp
sshfs -o ssh_command=$PWD/sftp,$1 here:$PWD/server mounted
trap 'umount -l mounted' EXIT
"#;
const RUN: &str = r#"mosexec --on n2 --lock --report python3 -c "$2" 2> report || { cat report >&2; exit 1; }
sed -n 's/.*round trips: //p' report
"#;
const WARM: &str = "
import os, shutil, time
def read(name): return open(f'mounted/sub/{name}').read()
for _ in range(50):
    assert {read(name) for name in os.listdir('mounted/sub')} == {'old\\n'} and not os.path.exists('mounted/sub/made')
";

/// Runs Python on a host, which opens the files 1,000 times and `then` does more. Returns its round trips.
fn round_trips(options: &str, then: &str) -> Option<u32> {
    mounted(options, RUN, &format!("{WARM}{then}"))
}

/// Runs `script` beside the mount, with `program` as `$2`. Returns the number that it prints.
fn mounted(options: &str, script: &str, program: &str) -> Option<u32> {
    if !nix::unistd::geteuid().is_root() {
        eprintln!("NOT RUN: mounts need root");
        return None;
    }
    let (cluster, program) = (Cluster::of(2, ""), program.to_owned());
    let script = format!("cd {}; {MOUNT}{script}", cluster.directory().display());
    let [script, program] = [script, program].map(|text| text.replace('\'', "'\\''"));
    let said = cluster.node(1).script(&format!(
        "unshare --mount bash -c '{script}' bash {options} '{program}'"
    ));
    Some(said.ok().trim().parse().expect("a count"))
}

#[test]
fn no_host_caches_what_another_machine_can_change() {
    assert!(round_trips("rw", "").is_none_or(|trips| trips > 3000));
}

#[test]
fn an_open_sees_what_another_machine_has_closed() {
    // The first change leaves length and times as they were.
    let changes = "
os.system('cd server/sub; echo new > 1; touch -d 2020-01-01 1; echo made > made; rm 2')
assert (read(1), read('made')) == ('new\\n', 'made\\n')
try: assert not read(2)
except FileNotFoundError: pass
os.system('(sleep 0.3; echo new > server/sub/3) &')
while read(3) != 'new\\n': time.sleep(0.01)";
    round_trips("rw", changes);
}

#[test]
fn changes_at_home_show_at_once_and_leave_no_hidden_file() {
    let changes = "
with open('mounted/sub/1', 'w') as file: file.write('own')
assert read(1) == 'own'
with open('mounted/sub/2') as kept:
    os.rename('mounted/sub/2', 'mounted/renamed')
    assert kept.read() == 'old\\n'
shutil.rmtree('mounted/sub')
assert os.listdir('mounted') == ['renamed']";
    round_trips("rw", changes);
}

#[test]
fn a_mapping_shows_the_writes_of_a_descriptor_that_was_open_before() {
    let changes = "
import mmap
writer = os.open('mounted/sub/1', os.O_RDWR)
read(1)
mapped = mmap.mmap(os.open('mounted/sub/1', os.O_RDONLY), 0, prot=mmap.PROT_READ)
os.write(writer, b'new')
assert mapped[:3] == b'new'";
    round_trips("rw", changes);
}

#[test]
fn a_silent_server_holds_up_no_job_that_has_only_used_it_before() {
    let script = r#"export HOMENODE_CACHE=$PWD/cache
mosexec --on n2 python3 -c "$2" mounted > /dev/null
sleep 1.5; kill -STOP $(cat pid)
timeout -s KILL 60 mosexec --on n2 python3 -c "$2" server || echo it has not ended
kill -CONT $(cat pid)"#;
    let program = "import glob, sys; print(sum(len(open(name).read()) for name in glob.glob(sys.argv[1] + '/sub/*')))";
    assert!(mounted("rw", script, program).is_none_or(|bytes| bytes == 80));
}

#[test]
fn a_mapping_follows_a_file_that_is_overwritten_at_home_or_by_another_machine() {
    let map = "
import mmap
mapped = mmap.mmap(os.open('mounted/sub/1', os.O_RDONLY), 0, prot=mmap.PROT_READ)
assert mapped[:3] == b'old'
";
    let at_home = "os.pwrite(os.open('mounted/sub/1', os.O_WRONLY), b'new', 0)
assert mapped[:3] == b'new'";
    let elsewhere = "os.pwrite(os.open('server/sub/1', os.O_WRONLY), b'new', 0)
for _ in range(3000):
    if read(1) == 'new\\n' and mapped[:3] == b'new': break
    time.sleep(0.01)
else: assert False";
    for change in [at_home, elsewhere] {
        round_trips("rw", &format!("{map}{change}"));
    }
}
