//! Neither a cache nor a buffer shows in a file: its content, its times, its room, and what its watchers hear.
//! The tests with mounts need root: without it they say that they are not run.

use homenode_tests::{Case, Running, Way, check, mosexec};
use nix::unistd::geteuid;

/// Runs a script in a mount namespace of its own. `guest COMMAND` runs a command on a host that has none of home's files.
fn passes_with_mounts(script: &str) {
    if !geteuid().is_root() {
        return eprintln!("NOT RUN: mounts need root");
    }
    let prelude = "set -eu; trap 'echo \"line $LINENO has failed: $BASH_COMMAND\" >&2' ERR\n\
        PATH=$PROGRAMS:$PATH; mkdir data\n\
        guest() { HOMENODE_FAULT=local-file mosexec --embedded 2 --on 2 -- \"$@\"; }\n";
    let case = Case::new([
        "unshare",
        "--mount",
        "bash",
        "-c",
        &format!("{prelude}{script}"),
    ]);
    let case = case.env("PROGRAMS", &mosexec().with_file_name("").to_string_lossy());
    let outcome = Running::start(&case, Way::Native).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert_eq!(outcome.problems, Vec::<String>::new(), "{said}");
    assert_eq!(outcome.status.as_shell(), 0, "{said}");
}

#[test]
fn a_rebuilt_image_with_the_same_times_is_read_anew() {
    passes_with_mounts(
        r#"
        export E2FSPROGS_FAKE_TIME=1000000000
        for build in 1 2; do
            echo "int main() { return $build; }" | cc -x c -o program -
            rm -f image; mke2fs -q -t ext4 image 4M > /dev/null
            debugfs -w -R 'write program program' image > /dev/null 2>&1
            mount -o loop,ro image data
            [ "$(guest sh -c 'data/program || echo $?; cksum < data/program')" = "$build
$(cksum < program)" ]
            until umount data 2> /dev/null; do sleep 0.02; done
        done"#,
    );
}

#[test]
fn a_store_that_leaves_no_time_is_seen() {
    let script = r#"
        head -c 2000000 /dev/zero > data/array
        cat > map.py <<'END'
import mmap, os, subprocess, sys
def first(): return mmap.mmap(os.open('data/array', os.O_RDONLY), 0, mmap.MAP_PRIVATE, mmap.PROT_READ)[0]
def add(): stored = mmap.mmap(os.open('data/array', os.O_RDWR), 0); stored[0] += 1
if len(sys.argv) > 1: print(globals()[sys.argv[1]]())
END
        mkfifo asked done
        (read < asked; python3 map.py add > /dev/null; echo > done) &
        [ "$(echo $(guest sh -c 'python3 map.py first; echo > asked; read a < done; python3 map.py first'))" = "0 1" ]"#;
    let overlay = "mkdir ram; mount -t tmpfs none ram; mkdir ram/{lower,upper,work}\n\
        mount -t overlay none -o lowerdir=ram/lower,upperdir=ram/upper,workdir=ram/work data";
    for mounts in ["mount -t tmpfs none data", overlay] {
        passes_with_mounts(&format!("{mounts}{script}"));
    }
}

#[test]
fn reserved_room_is_small_in_memory_and_ends_with_its_credit() {
    passes_with_mounts(
        r#"
        mount -t tmpfs -o size=4g none data; cd data
        cat > ../write.py <<'END'
import os, subprocess
def extra_mib():
    disk = os.statvfs('.')
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize - sum(map(os.path.getsize, os.listdir())) >> 20
def written(name):
    file = open(name, 'wb', 0)
    for _ in range(640): file.write(bytes(65536))
    return file
with written('closed'): assert 0 < extra_mib() <= 5, extra_mib()
assert extra_mib() == 0, extra_mib()
with written('open') as file:
    mover = subprocess.Popen(['sh', '-c', f'read go; migrate {os.getpid()} home'], stdin=subprocess.PIPE)
    for _ in range(9): file.write(bytes(65536))
    mover.communicate(b'\n')
    assert (mover.returncode, extra_mib()) == (0, 0), extra_mib()
END
        guest python3 ../write.py"#,
    );
}

#[test]
fn a_store_through_a_mapping_gives_the_file_its_time_at_once() {
    let script = r#"
import ctypes, os
libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p
def after(use, size):
    with open('file', 'wb') as file: file.write(b'x' * size)
    os.utime('file', (1, 1))
    fd = os.open('file', os.O_RDWR); at = libc.mmap(None, size, 3, 1, fd, 0); os.close(fd)
    os.stat('file')
    use((ctypes.c_char * size).from_address(at))
    while_mapped = os.stat('file').st_mtime > 1
    os.utime('file', (2, 2)); libc.munmap(ctypes.c_void_p(at), size)
    print(while_mapped, open('file').read(1), os.stat('file').st_mtime); os.remove('file')
for size in 100, 1 << 20:
    after(lambda memory: memory[0], size)
    after(lambda memory: memory.__setitem__(0, b'x'), size)
    after(lambda memory: memory.__setitem__(0, memory[0]), size)
    after(lambda memory: memory.__setitem__(0, b'y'), size)
"#;
    check(
        Way::Elsewhere,
        &Case::script("python3", script).says("False x 2.0\nTrue x 2.0"),
    );
}

#[test]
fn a_watcher_hears_of_a_mapped_file_when_its_mapping_has_gone() {
    let writer = "import ctypes, os\n\
        libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p\n\
        fd = os.open('out/result', os.O_RDWR | os.O_CREAT); os.ftruncate(fd, 9)\n\
        at = libc.mmap(None, 9, 3, 1, fd, 0); os.close(fd)\n\
        print(flush=True); input()\n\
        libc.munmap(ctypes.c_void_p(at), 9); print(flush=True); input()";
    let watcher = r#"mkdir out; exec python3 -c '
import ctypes, os, select, subprocess, sys
libc = ctypes.CDLL(None); watcher = libc.inotify_init(); libc.inotify_add_watch(watcher, b"out", 8)
job = subprocess.Popen(sys.argv[1:], stdin=-1, stdout=-1, bufsize=0)
for step in "mapped", "unmapped":
    job.stdout.readline()
    subprocess.run([os.environ["MIGRATE"], str(job.pid), "2"], stderr=subprocess.DEVNULL)
    print(step, bool(select.select([watcher], [], [], 0)[0])); job.stdin.write(b"\n")
sys.exit(job.wait())' "$@""#;
    let case = Case::script("python3", writer).around(watcher);
    let case = case.env(
        "MIGRATE",
        &mosexec().with_file_name("migrate").to_string_lossy(),
    );
    check(Way::Elsewhere, &case.says("mapped False\nunmapped True"));
}

#[test]
fn long_writes_land_in_one_piece() {
    let script = r#"
import os
def torn(size, turns, flags, write):
    shared = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    for letter in b'ab':
        if os.fork() == 0:
            fd, record = os.open('log', os.O_WRONLY | flags) if flags else shared, bytes([letter]) * size
            os._exit(any(write(fd, record) != size for _ in range(turns)))
    assert [os.wait()[1] for _ in 'ab'] == [0, 0] and os.path.getsize('log') == 2 * turns * size
    with open('log', 'rb') as log: print(sum(of.count(of[0]) != size for of in iter(lambda: log.read(size), b'')), end=' ')
    os.remove('log')
torn(3 << 20, 4, os.O_APPEND, os.write)
torn(3 << 20, 4, os.O_APPEND, lambda fd, record: os.writev(fd, [record[:9], record[9:]]))
torn(3 << 20, 4, os.O_APPEND, lambda fd, record: os.pwrite(fd, record, 0))
torn(3 << 20, 4, 0, os.write)
torn(33 << 20, 2, os.O_APPEND, os.write)
"#;
    check(
        Way::Elsewhere,
        &Case::script("python3", script).says("0 0 0 0 0"),
    );
}

/// Other guests map the same copy, and would see what this one writes into it.
#[test]
fn a_copy_of_a_file_that_is_open_for_reading_cannot_be_written() {
    let script = "import ctypes, mmap, os
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
for name in 'small', 'large':
    at = libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, os.open(name, os.O_RDONLY), 0)
    print(libc.mprotect(ctypes.c_void_p(at), 4096, mmap.PROT_WRITE), ctypes.get_errno())";
    let case = Case::script("python3", script)
        .around(r#"seq 2000 > small; seq 500000 > large; exec "$@""#)
        .env("HOMENODE_FAULT", "local-file");
    check(Way::Elsewhere, &case.says("-1 13\n-1 13\n"));
}
