//! Every guest program, in every way of running.
//!
//! One alone: `./test.sh elsewhere::pipe_large`.

use homenode_tests::{Case, FINDABLE, Way, check, guest, guest_names, guest_program};

/// Guests that cannot show what a way claims, each with the reason.
const STAYING: &[(&str, Way, &str)] = &[];

/// Guests that become unable to move. They migrate home before, and stay on a host only if that migration fails.
const PINNED: &str = "clone_raw families rows_sizes signal_leaderless threads_end";

fn run(way: Way, name: &str) {
    let mut case = guest(name).stays_away();
    if PINNED.split(' ').any(|pinned| pinned == name) {
        case = match way {
            Way::Elsewhere => case.env("HOMENODE_FAULT", "capture"),
            _ => case.may_stay("it becomes unable to move"),
        };
    }
    if let Some((.., reason)) = STAYING.iter().find(|row| (row.0, row.1) == (name, way)) {
        case = case.may_stay(reason);
    }
    if way == Way::Dying {
        case = case.env("HOSTS_DIE", "1");
    }
    check(way, &case);
}

/// A module with a test of each program in one way. Those behind the semicolon meet a difference that docs/reference/differences.md names.
macro_rules! in_way {
    ($module:ident, $way:ident: $($name:ident)*; $($differs:ident)*) => {
        mod $module {
            $(#[test] fn $name() { super::run(super::Way::$way, stringify!($name)) })*
            $(#[test] #[ignore = "a known difference"] fn $differs() { super::run(super::Way::$way, stringify!($differs)) })*
        }
    };
}

/// `needs_home` programs use what no call can forward, so that they go home; `sees_moves` programs can tell a move from none;
/// `seen_traced` ones see at home that they are traced; `sees_task` ones see the `/proc` of a task, or that they are a
/// child.
macro_rules! guests {
    (
        anywhere: $($name:ident)*;
        needs_home: $($bound:ident)*;
        sees_moves: $($seeing:ident)*;
        seen_traced: $($traced:ident)*;
        sees_task: $($shown:ident)*;
    ) => {
        in_way!(home, AtHome: $($name)* $($shown)* $($bound)* $($seeing)*; $($traced)*);
        in_way!(elsewhere, Elsewhere: $($name)* $($shown)* $($bound)* $($seeing)* $($traced)*;);
        in_way!(task, Task: $($name)* $($bound)* $($seeing)*; $($shown)*);
        in_way!(stepped, Stepped: $($name)* $($shown)* $($bound)*;);
        in_way!(shuffled, Wandering: $($name)* $($shown)* $($bound)*; $($seeing)*);
        in_way!(campaign_dying, Dying: $($name)* $($shown)*;);
        const LISTED: &[&str] = &[$(stringify!($name),)* $(stringify!($shown),)* $(stringify!($bound),)* $(stringify!($seeing),)* $(stringify!($traced),)*];
    };
}

guests! {
    anywhere:
        ahead_position ahead_signals ahead_threads amx_permission another_user barriers busy_waits
        clocks_by_vdso clocks_deadlines clocks_interrupted clone_raw clone_shared core_file cpu_time cpu_timers daemon debugger descriptors epoll_wait event_fds errors_descriptor errors_length
        errors_number errors_order errors_partial errors_path errors_pointer exec_arguments exec_errors
        exec_keeps exec_scripts exec_ways families files_at files_basic files_big files_copy files_directory
        files_habits files_names files_rewritten files_seeks files_small files_special files_stat files_vectors files_xattr fork_memory fork_refused fresh_looks fork_tree
        fork_wait futex_raw high_descriptors handler_registers hogs host_facts hostile idle_waits ids_sessions ignored_signals inotify instructions ipc killed_forking leak_check locks locks_mapped many_children masked_rivals masked_wait memory_changes memory_flags memory_forks memory_lock_limits memory_locked memory_policy guard_pages
        mmap_anonymous mmap_errors mmap_file mmap_large moving_target names_of_bytes orphans pipe_basic pipe_large pipe_splice proc_maps
        process_state prologue protection_keys registers restart_codes rlimits rows_attributes rows_data rows_devices rows_gone rows_host rows_ids rows_ioctl rows_ipc
        rows_keys rows_mounts rows_network rows_notify rows_paths rows_prctl rows_processes rows_sched rows_security rows_sizes rows_terminal settings signal_at_execve signal_child signal_default
        signal_ends_wait signal_leaderless signal_fault signal_fd signal_group
        shared_calls shared_duplicate shared_files shared_news shared_reading shared_results shared_turns signal_handler signal_mask signal_pending signal_refused signal_restart signal_sequence signal_siginfo signal_stack signal_storm signal_toggled
        segments shared_come_and_go siblings socket_receive_all socket_tcp socket_timeout socket_udp socket_unix spawn stack_growth static_libc static_pie static_raw stopped_often stopped_waits
        threads_cancel threads_end threads_fork threads_fork_many threads_ids threads_io threads_sync timer_overrun tracing tty vfork_exec
        files_cached files_threads paths_change paths_threads pipe_busy write_bursts write_large_signal write_terminal write_vectors;
    needs_home:
        namespaces personalities rows_at_home rows_first rows_ioctl_home rows_network_home sealed shared_group shared_memory mmap_changes
        vfork_waits;
    sees_moves:
        ahead_written clocks other_memory_rights poll_select rows_other_memory signal_timers;
    seen_traced:
        proc_live waitid_info;
    sees_task:
        inherited own_filter proc_self;
}

// The programs about files and what a process inherits. `docs/reference/whole.md` has the differences that the last ones meet.
in_way!(whole, Whole:
    core_file daemon descriptors errors_length errors_order errors_partial errors_path exec_arguments exec_errors exec_keeps exec_scripts
    files_at files_basic files_big files_cached files_copy files_directory files_names files_rewritten files_seeks files_small files_special
    files_stat files_threads files_vectors files_xattr fresh_looks high_descriptors ignored_signals inherited inotify locks locks_mapped mmap_changes
    mmap_errors mmap_file mmap_large names_of_bytes namespaces orphans paths_threads rlimits shared_files signal_default socket_receive_all socket_tcp socket_timeout socket_udp socket_unix tty
    write_bursts write_terminal write_vectors;
    errors_descriptor files_habits paths_change
);

#[test]
fn every_guest_program_is_listed() {
    let mut listed = LISTED.to_vec();
    listed.sort_unstable();
    // Guests of `apart.rs`, `scale.rs`, `checkpoints/` and `hosts/clocks.rs`, and those below, have tests of their own.
    let mut names = guest_names();
    names.retain(|name| !name.starts_with("scale_") && !name.starts_with("checkpoint_"));
    names.retain(|name| name != "clock_jumps" && !name.starts_with("apart_"));
    names.retain(|name| {
        ![
            "clock_lead",
            "cpuid_beside_fault",
            "handovers",
            "interrupted_calls",
            "life_cycle",
            "moved_state",
            "stolen_signal",
            "moved_wait",
            "outgrown",
            "outsider",
            "survive_chain",
        ]
        .contains(&name.as_str())
    });
    assert_eq!(names, listed);
}

#[test]
fn programs_whose_memory_outsiders_can_find_are_right_by_default() {
    for name in FINDABLE.split(' ').filter(|name| LISTED.contains(name)) {
        let case = Case::new([guest_program(name)]).env("WITH_KEY", "1");
        let case = case.may_stay("outsiders can find its memory");
        check(Way::Elsewhere, &case.says(&format!("OK {name}\n")));
    }
}

/// The home proxy cannot raise the limit that keeps the program at home, even if it is root's.
#[test]
fn a_signal_is_not_lost_to_a_program_that_runs_at_home() {
    let script = r#"[ $UID != 0 ] || set -- setpriv --bounding-set -sys_resource "$@"; exec "$@""#;
    check(Way::Elsewhere, &guest("signal_at_execve").around(script));
}

/// A guest reads the offset of a neighbour in `/proc` while another thread of the runtime uses the neighbour's lane.
#[test]
fn the_offset_of_a_neighbour_with_a_busy_lane_is_current() {
    let case = guest("ahead_threads").env("HOMENODE_FAULT", "busy-lanes");
    check(Way::Elsewhere, &case);
}

/// A guest reads the descriptors of a neighbour in `/proc` just as the neighbour's deputy begins to catch up.
#[test]
fn the_descriptors_of_a_neighbour_that_is_catching_up_are_current() {
    let case = guest("ahead_threads").env("HOMENODE_FAULT", "slow-replay");
    check(Way::Elsewhere, &case);
}

/// Every timeout and every partial result of the table of system calls. The guest fails for one that it has no case
/// for.
mod interrupted_calls {
    use homenode_tests::{Way, check, guest};
    use syscalls::{Route, X86_64};

    /// Runs the cases of the calls that work only at home, or of all others, under interruptions of this kind.
    fn all(way: Way, by: &str, only_at_home: bool) {
        let mut case = guest("interrupted_calls").argument(by);
        for row in X86_64 {
            // Natively a stop cuts a transfer short, too.
            let is_kept = |property: &&str| by != "stops" || *property != "count";
            for property in row.interruption.properties().filter(is_kept) {
                if (row.route == Route::GoHome) == only_at_home {
                    case = case.argument(format!("{}:{property}", row.name));
                }
            }
        }
        check(way, &case);
    }

    #[test]
    fn moved() {
        all(Way::Wandering, "moves", false);
    }

    #[test]
    fn stopped_elsewhere() {
        all(Way::Elsewhere, "stops", false);
    }

    #[test]
    fn stopped_and_moved() {
        all(Way::Wandering, "stops", false);
    }

    #[test]
    fn ignored_signals_at_home() {
        all(Way::AtHome, "ignored", false);
    }

    #[test]
    fn ignored_signals_for_each_thread_at_home() {
        all(Way::AtHome, "ignored-by-threads", false);
    }

    #[test]
    fn a_read_is_whole_if_another_thread_takes_the_signal() {
        check(Way::AtHome, &guest("stolen_signal"));
    }

    #[test]
    fn ignored_signals_elsewhere() {
        all(Way::Elsewhere, "ignored", false);
    }

    #[test]
    fn that_work_only_at_home() {
        all(Way::Wandering, "ignored", true);
    }
}

/// Processes at and beyond the limits of Homenode.
mod outgrown {
    use homenode_tests::{Case, Way, check, guest};
    use nix::sys::resource::{Resource, getrlimit, setrlimit};

    fn many(what: &str, count: u32) -> Case {
        let case = guest("outgrown").argument(what);
        case.argument(count.to_string()).time_limit(600)
    }

    #[test]
    fn few_descriptors_for_many_guests() {
        for what in ["processes", "threads"] {
            // Root may raise a hard limit, unless it lacks that capability.
            let limited = r#"ulimit -n 300; [ $UID != 0 ] || set -- setpriv --bounding-set -sys_resource "$@"; "$@""#;
            check(
                Way::Elsewhere,
                &many(what, 120)
                    .around(limited)
                    .needs_home("its host has no room for all"),
            );
        }
    }

    /// All of them are guests, if this machine's limit of descriptors has room for them.
    fn thousands(what: &str) -> Case {
        const COUNT: u32 = 3000;
        let files = Resource::RLIMIT_NOFILE;
        let (_, hard) = getrlimit(files).expect("the limit");
        setrlimit(files, hard, hard).expect("a raised limit");
        match image::capacity::suffices_for(COUNT as usize + 1) {
            true => many(what, COUNT),
            false => many(what, COUNT).needs_home("the hard limit of descriptors is too low"),
        }
    }

    #[test]
    fn campaign_processes() {
        check(Way::Elsewhere, &thousands("processes"));
    }

    #[test]
    fn campaign_threads() {
        check(Way::Elsewhere, &thousands("threads"));
    }

    #[test]
    fn campaign_descriptors() {
        check(Way::Stirred, &many("descriptors", 10_000));
    }

    #[test]
    fn campaign_mappings() {
        check(Way::EverySecond, &many("mappings", 10_000));
    }
}

#[test]
fn guests_that_become_unable_to_move_do_the_same_when_they_migrate_home_before() {
    for name in PINNED.split(' ') {
        check(
            Way::Elsewhere,
            &guest(name).needs_home("it becomes unable to move"),
        );
    }
}

#[test]
fn a_call_that_works_only_at_home_succeeds_after_one_that_pins_its_process() {
    let leaderless = "def later():
    while ') Z' not in open('/proc/self/stat').read(): time.sleep(0.01)
    ask()
threading.Thread(target=later).start(); libc.pthread_exit(0)";
    let twin = "stack = ctypes.create_string_buffer(65536)
twin = libc.clone(libc.pause, ctypes.byref(stack, 65536), 0x100 | 17, 0); last = lambda: os.kill(twin, 9); ask()";
    let sealed = "page = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE)
libc.syscall(462, ctypes.byref(ctypes.c_char.from_buffer(page)), ctypes.c_long(4096), ctypes.c_long(0)); ask()";
    for pin in [leaderless, twin, sealed] {
        let script = format!(
            "import ctypes, mmap, os, threading, time
libc, last = ctypes.CDLL(None), lambda: 0
def ask(): print('unshare', libc.unshare(0), flush=True); last(); os._exit(0)
{pin}"
        );
        let case = homenode_tests::Case::script("python3", &script).says("unshare 0");
        check(Way::Elsewhere, &case.needs_home("unshare works only there"));
    }
}
