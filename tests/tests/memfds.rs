//! A guest maps a memfd on its host only where the copy provably stays true.

use homenode_tests::{Case, Running, Status, Way, check, mosexec};

const PRELUDE: &str = r#"
import ctypes, errno, fcntl, mmap, os, socket, subprocess, sys
WRITE, FUTURE_WRITE, FIXED = 8, 16, 2 | 4 | 8
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p
def memfd(size=4096):
    fd = os.memfd_create("test", os.MFD_ALLOW_SEALING)
    os.ftruncate(fd, size)
    return fd
def outcome(call, *arguments):
    try: call(*arguments)
    except OSError as error: return errno.errorcode[error.errno]
    return "ok"
def seal(fd, seals): return outcome(fcntl.fcntl, fd, fcntl.F_ADD_SEALS, seals)
def reader(fd): return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY)
def move(node, pid=None):
    if os.environ.get("MIGRATE"):
        subprocess.run([os.environ["MIGRATE"], str(pid or os.getpid()), str(node)], stderr=subprocess.DEVNULL)
"#;

fn python(script: &str) -> Case {
    Case::script("python3", &format!("{PRELUDE}{script}")).env(
        "MIGRATE",
        &mosexec().with_file_name("migrate").to_string_lossy(),
    )
}

/// Runs each script in a process of its own, since one may bind it to home.
fn as_natively(scripts: &[(&str, &str)]) {
    for (script, says) in scripts {
        check(Way::AmongThree, &python(script).says(says));
    }
}

#[test]
fn a_mapping_keeps_its_rights_when_the_file_is_sealed() {
    let store = "memory[:4] = b'data'; print(sealed, os.pread(fd, 4, 0))";
    let own = |seals| {
        format!(
            "fd = memfd(); memory = mmap.mmap(fd, 0); sealed = seal(fd, {seals}); move(3); {store}"
        )
    };
    let by_child = format!(
        "fd, (r, w), sealed = memfd(), os.pipe(), ''
if not os.fork(): os.read(r, 1); print(seal(fd, FUTURE_WRITE), flush=True); os._exit(0)
memory = mmap.mmap(fd, 0); os.write(w, b'.'); os.wait(); {store}"
    );
    as_natively(&[
        (&own("FUTURE_WRITE"), "ok b'data'"),
        (&own("WRITE"), "EBUSY b'data'"),
        (&by_child, "ok\n b'data'"),
    ]);
}

#[test]
fn seals_refuse_a_new_writable_mapping() {
    let mapping =
        |seals| format!("fd = memfd(); seal(fd, {seals}); print(outcome(mmap.mmap, fd, 0))");
    let protect = "fd = memfd(); seal(fd, FUTURE_WRITE)
at = ctypes.c_void_p(libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, fd, 0))
os.close(fd); move(3)
print(libc.mprotect(at, 4096, mmap.PROT_WRITE), errno.errorcode[ctypes.get_errno()])";
    as_natively(&[
        (&mapping("WRITE"), "EPERM"),
        (&mapping("FUTURE_WRITE"), "EPERM"),
        (protect, "-1 EACCES"),
    ]);
}

#[test]
fn a_mapping_sees_a_writer_whose_descriptor_was_in_a_socket() {
    let script = |flags, between| {
        format!(
            "fd = memfd(1 << 20); own = reader(fd); one, other = socket.socketpair()
socket.send_fds(one, [b'x'], [fd]); os.close(fd)
memory = mmap.mmap(own, 0, {flags}, mmap.PROT_READ); {between}
os.pwrite(socket.recv_fds(other, 1, 1)[1][0], b'new', 0); print(memory[:3])"
        )
    };
    let only_mapped = "fd = memfd(); one, other = socket.socketpair(); move(1)
at = libc.mmap(None, 4096, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, fd, 0)
socket.send_fds(one, [b'x'], [fd]); os.close(fd); move(3)
os.pwrite(socket.recv_fds(other, 1, 1)[1][0], b'new', 0); print(ctypes.string_at(at, 3))";
    as_natively(&[
        (&script("mmap.MAP_SHARED", "move(3)"), "new"),
        (&script("mmap.MAP_PRIVATE", "pass"), "new"),
        (only_mapped, "new"),
    ]);
}

#[test]
fn a_process_at_home_sees_what_a_guest_stores() {
    let script = |opened| {
        format!(
            "fd, (r, w), parent = memfd(1 << 20), os.pipe(), os.getpid()
child = os.fork()
if not child:
    own = reader(fd) if {opened} else None
    os.close(fd); os.read(r, 1)
    print(os.pread(own or os.open(f'/proc/{{parent}}/fd/{{fd}}', os.O_RDONLY), 4, 0)); sys.exit()
move(1, child); memory = mmap.mmap(fd, 0); os.getppid(); os.stat('/proc/self')
memory[:4] = b'data'; os.write(w, b'.'); os.wait()"
        )
    };
    as_natively(&[(&script("True"), "data"), (&script("False"), "data")]);
}

/// Whether the machine has any or not.
#[test]
fn huge_pages_are_mapped_at_home() {
    let script = "fd = os.memfd_create('test', os.MFD_HUGETLB); os.ftruncate(fd, 2 << 20)
own = reader(fd); os.close(fd)
print(*(outcome(mmap.mmap, own, 4096, mmap.MAP_PRIVATE, mmap.PROT_READ, 0, offset) for offset in (0, 4096)))";
    if !std::path::Path::new("/sys/kernel/mm/hugepages/hugepages-2048kB").exists() {
        return eprintln!("NOT RUN: this kernel has no huge pages");
    }
    as_natively(&[(script, "EINVAL")]);
}

#[test]
fn a_file_that_cannot_change_is_mapped_on_the_host() {
    let script = "fd = memfd(); os.write(fd, b'data'); seal(fd, FIXED)
assert mmap.mmap(reader(fd), 0, prot=mmap.PROT_READ)[:4] == mmap.mmap(fd, 0, mmap.MAP_PRIVATE)[:4] == b'data'";
    let outcome = Running::start(&python(script).option("--verbose"), Way::Elsewhere).finish();
    let said = String::from_utf8_lossy(&outcome.stderr);
    assert!(
        outcome.status == Status::Exited(0) && !said.contains("moved home"),
        "{said}"
    );
}
