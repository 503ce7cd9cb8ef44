//! Machine code by which a guest answers its own looks at paths from a table. It is never executed in this process.
//!
//! It is entered in place of a `syscall` instruction, with the number of the call in rax and the address of that
//! instruction in rcx. It continues behind the instruction with the result, or at it if the table has none. Like the
//! instruction it changes only rax, rcx and r11, and besides these the flags.
//!
//! It keeps registers below the red zone and never moves the stack pointer. So no signal handler may run within
//! it: the tracer first puts the thread back before the instruction, by [`SAVED_BELOW`] and [`saved_offset`].
#![allow(unsafe_code, reason = "machine code, read as bytes")]

use std::arch::global_asm;

/// Offset of the buckets from the code, and their number. Each has the offset of an entry in four bytes, or 0.
pub const BUCKETS_AT: u64 = 4096;
/// See [`BUCKETS_AT`].
pub const BUCKETS: u32 = 1 << 15;
/// An entry begins with results, a byte each: 0, an errno, or this. Eight are of access(2), by mode; then follow
/// stat(2), lstat(2), readlink(2), and open(2), which never succeeds here.
pub const UNKNOWN: u8 = 255;
/// Offset in an entry of the length of the link's target, in four bytes. The data of stat and of lstat follow, the
/// path with its final zero, and the target.
pub const LENGTH_AT: usize = 12;
/// Distance below the stack pointer of rax, rcx, rdi, rsi, rdx and r8, in this order.
pub const SAVED_BELOW: u64 = 176;
/// The calls that the code knows.
pub const CALLS: [i64; 6] = [
    libc::SYS_stat,
    libc::SYS_lstat,
    libc::SYS_access,
    libc::SYS_readlink,
    libc::SYS_openat,
    libc::SYS_newfstatat,
];

const FACTOR: u32 = 0x0100_0193;

global_asm!(
    ".pushsection .rodata",
    ".global homenode_lookup, homenode_lookup_saved, homenode_lookup_end",
    "homenode_lookup:",
    "20: mov [rsp - 176], rax",
    "mov [rsp - 168], rcx",
    "mov [rsp - 160], rdi",
    "mov [rsp - 152], rsi",
    "mov [rsp - 144], rdx",
    "mov [rsp - 136], r8",
    "homenode_lookup_saved:",
    // From here on rdi is the path, rsi the place for data, and r8 the index of the result.
    "mov r8d, 10",
    "cmp eax, 89",
    "jne 2f",
    "test edx, edx",
    "jg 4f",
    "jmp 8f",
    "2: mov r8d, 8",
    "cmp eax, 4",
    "je 4f",
    "inc r8d",
    "cmp eax, 6",
    "je 4f",
    "cmp eax, 21",
    "jne 3f",
    "mov r8d, esi",
    "cmp esi, 8",
    "jb 4f",
    "jmp 8f",
    "3: mov rdi, rsi",
    "mov rsi, rdx",
    "cmp eax, 257",
    "je 22f",
    "cmp r10d, {no_follow}",
    "je 4f",
    "dec r8d",
    "test r10d, r10d",
    "jz 4f",
    "jmp 8f",
    "22: mov r8d, 11",
    "test edx, {not_reading}",
    "jnz 8f",
    // Hash an absolute path. Libraries try calls with a null pointer.
    "4: test rdi, rdi",
    "jz 8f",
    "cmp byte ptr [rdi], 47",
    "jne 8f",
    "xor eax, eax",
    "mov r11, rdi",
    "5: movzx ecx, byte ptr [r11]",
    "inc r11",
    "xor eax, ecx",
    "imul eax, eax, {factor}",
    "test ecx, ecx",
    "jnz 5b",
    "shr eax, {shift}",
    "lea r11, [rip + 20b]",
    "mov eax, [r11 + rax * 4 + {buckets}]",
    "test eax, eax",
    "jz 8f",
    "add r11, rax",
    // Compare it with the path of the entry.
    "xor ecx, ecx",
    "6: movzx eax, byte ptr [rdi + rcx]",
    "cmp al, [r11 + rcx + 304]",
    "jne 8f",
    "inc ecx",
    "test eax, eax",
    "jnz 6b",
    "movzx eax, byte ptr [r11 + r8]",
    "cmp eax, {unknown}",
    "je 8f",
    "neg rax",
    "jnz 7f",
    "sub r8d, 8",
    "jb 7f",
    // Data that would overwrite the path are left to the call: an interrupted thread makes it again.
    "sub rdi, rsi",
    "add rdi, rcx",
    "cmp r8d, 2",
    "je 23f",
    "imul r8d, r8d, 144",
    "lea r11, [r11 + r8 + 16]",
    "mov edx, 144",
    "jmp 24f",
    "23: cmp edx, [r11 + {length}]",
    "cmova edx, [r11 + {length}]",
    "lea r11, [r11 + rcx + 304]",
    "mov eax, edx",
    "24: add rcx, rdx",
    "cmp rdi, rcx",
    "jb 8f",
    "mov rdi, rsi",
    "mov rsi, r11",
    "mov ecx, edx",
    "rep movsb",
    "7: mov ecx, 2",
    "jmp 9f",
    "8: xor ecx, ecx",
    "mov rax, [rsp - 176]",
    "9: add rcx, [rsp - 168]",
    "mov rdi, [rsp - 160]",
    "mov rsi, [rsp - 152]",
    "mov rdx, [rsp - 144]",
    "mov r8, [rsp - 136]",
    "jmp rcx",
    "homenode_lookup_end:",
    ".popsection",
    no_follow = const libc::AT_SYMLINK_NOFOLLOW,
    not_reading = const !(libc::O_CLOEXEC | libc::O_NOCTTY | libc::O_NONBLOCK),
    factor = const FACTOR,
    shift = const 32 - BUCKETS.ilog2(),
    buckets = const BUCKETS_AT,
    unknown = const UNKNOWN,
    length = const LENGTH_AT,
);

unsafe extern "C" {
    static homenode_lookup: u8;
    static homenode_lookup_saved: u8;
    static homenode_lookup_end: u8;
}

/// The code, for the beginning of the table.
pub fn code() -> &'static [u8] {
    let (start, end) = (&raw const homenode_lookup, &raw const homenode_lookup_end);
    // SAFETY: both symbols are in one read-only section, in this order.
    unsafe { std::slice::from_raw_parts(start, end.addr() - start.addr()) }
}

/// Offset of the first instruction at which the registers are saved. Before it they are unchanged.
pub fn saved_offset() -> u64 {
    ((&raw const homenode_lookup_saved).addr() - code().as_ptr().addr()) as u64
}

/// Returns the number of the bucket in which the code looks for `path`.
pub fn bucket(path: &[u8]) -> u32 {
    let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(FACTOR);
    path.iter().chain(&[0]).fold(0, mix) >> (32 - BUCKETS.ilog2())
}
