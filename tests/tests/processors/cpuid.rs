//! A guest sees no feature that home lacks, in both ways that a host has for that. Home claims to have no AVX.

use super::{FEATURES, has_more_than_home, output_of};

const FAULTING: &str = "home-registers";
const PATCHING: &str = "home-registers,cpuid-faulting";

fn can_fault() -> bool {
    let can = sys::cpuid::can_fault();
    if !can {
        eprintln!("NOT RUN: this kernel does not make CPUID fault on this processor");
    }
    can
}

macro_rules! in_both_ways {
    ($($name:ident)*) => {
        mod faulting { $(#[test] fn $name() { if super::has_more_than_home() && super::can_fault() { super::$name(super::FAULTING) } })* }
        mod patching { $(#[test] fn $name() { if super::has_more_than_home() { super::$name(super::PATCHING) } })* }
    };
}

in_both_ways! {
    every_part_of_a_program_sees_home
    a_library_that_is_loaded_after_a_move_sees_home
    so_does_stripped_assembly_without_unwind_tables
    the_user_can_allow_more
    the_interception_leaves_no_trace
    written_code_still_runs_at_home
    numpy_and_openssl_compute_as_without_avx_and_come_home
    go_computes_as_without_avx_and_comes_home
    a_compiler_for_the_native_processor_leaves_only_if_all_cpuids_fault
    the_doctor_names_the_way
}

fn every_part_of_a_program_sees_home(way: &str) {
    let script = format!(
        "$away env -i ./features everywhere; {FEATURES} -static -s; $away ./features everywhere"
    );
    assert_eq!(
        output_of(way, &script),
        "libc no, program no, thread no, child no\n".repeat(2)
    );
}

fn a_library_that_is_loaded_after_a_move_sees_home(way: &str) {
    let script = r#"gcc -O1 -DLIBRARY -shared -fPIC -s -o library.so "$SOURCES/features.c"
        mosexec --embedded 2 --on 1 ./features late > out & await grep -q ready out
        migrate $! 2; touch moved; wait $!; cat out"#;
    assert_eq!(output_of(way, script), "ready\nprogram no, library no\n");
}

/// x264 and FFmpeg ask in this way.
fn so_does_stripped_assembly_without_unwind_tables(way: &str) {
    let script = r#"echo '.globl ask; ask: push %rbx; mov $1, %eax; cpuid; mov %ecx, %eax; pop %rbx; ret' > ask.s
        echo 'int ask(void); int main(void) { return ask() >> 28 & 1; }' > main.c
        gcc -O1 -s -z noexecstack main.c ask.s; ./a.out || echo native; $away ./a.out || echo guest"#;
    assert_eq!(output_of(way, script), "native\n");
}

fn the_user_can_allow_more(way: &str) {
    let said = output_of(way, "$away --processor all ./features everywhere");
    assert_eq!(said, "libc no, program yes, thread yes, child yes\n");
}

fn the_interception_leaves_no_trace(way: &str) {
    let script = r#"./features unseen; $away ./features unseen
        same() { diff <(env "$@") <($away env "$@"); }
        same -u _; same --block-signal=SEGV --ignore-signal=SEGV env --list-signal-handling grep ^SigBlk /proc/self/status"#;
    assert_eq!(output_of(way, script), "unseen\nunseen\n");
}

fn written_code_still_runs_at_home(way: &str) {
    let script = "$away ./features written > out & await grep -q ready out; migrate $! home; touch moved; wait $!; cat out";
    assert_eq!(output_of(way, script), "ready\nyes\n");
}

/// Asserts that the first line, of a guest, equals the second, of a run without AVX, and not the third, of a native run.
fn assert_bits(said: &str) {
    let lines = Vec::from_iter(said.lines());
    assert!(
        matches!(lines[..], [guest, lesser, native] if guest == lesser && guest != native),
        "{said}"
    );
}

fn numpy_and_openssl_compute_as_without_avx_and_come_home(way: &str) {
    let script = r#"export OPENBLAS_NUM_THREADS=1; python='/usr/bin/python3 -B -W error'
        OPENBLAS_VERBOSE=2 $away $python "$SOURCES/bits.py" 1 2> said & await test -e ready.0
        migrate --job $! home; touch moved; wait $!
        export OPENBLAS_CORETYPE=$(sed -n 's/^Core: //p' said)
        mosexec --home --processor x86-64-v2 $python "$SOURCES/bits.py"
        $python "$SOURCES/bits.py""#;
    assert_bits(&output_of(way, script));
}

fn go_computes_as_without_avx_and_comes_home(way: &str) {
    let script = r#"GOCACHE=$PWD/cache go build -ldflags=-s -o bits "$SOURCES/bits.go"
        $away ./bits 0 & await test -e ready.0
        migrate $! home; touch moved; wait $!
        GODEBUG=cpu.fma=off ./bits; ./bits"#;
    assert_bits(&output_of(way, script));
}

fn a_compiler_for_the_native_processor_leaves_only_if_all_cpuids_fault(way: &str) {
    let said = output_of(way, "$away -v ./features everywhere -march=native 2>&1");
    assert_eq!(
        said.contains("it compiles for home's processor"),
        way == PATCHING,
        "{said}"
    );
    assert_eq!(said.contains("program no"), way == FAULTING, "{said}");
}

fn the_doctor_names_the_way(way: &str) {
    let said = output_of(way, "mosctl doctor | grep 'processor of their home'");
    let expected = if way == FAULTING {
        "by CPUID faulting"
    } else {
        "by patching"
    };
    assert!(said.contains(expected), "{said}");
}

#[test]
fn faulting_leaves_all_code_as_it_is_in_its_files() {
    if can_fault() {
        let case = homenode_tests::guest("files_cached").env("HOMENODE_FAULT", "same-processor");
        homenode_tests::check(homenode_tests::Way::Elsewhere, &case);
    }
}

#[test]
fn numpy_does_not_warn_of_a_level() {
    let script = r#"for jobs in '' -j3; do mosexec $jobs --processor x86-64-v2 sh -c '/usr/bin/python3 -B -W error -c "$0"' '
import os, numpy
print(numpy.core._multiarray_umath.__cpu_features__["AVX2"], os.getenv("PYTHONPATH"), os.getenv("HOMENODE_QUIET_NUMPY"))'; done"#;
    assert_eq!(output_of("", script), "False None None\n".repeat(2));
}

#[test]
fn registers_that_glibc_has_saved_on_a_better_processor_are_restored() {
    if has_more_than_home() {
        let script = "./features restore || echo $?; mosexec --home ./features restore; $away ./features restore";
        assert_eq!(output_of("", script), "139\nrestored\nrestored\n");
    }
}
