//! Every system call is classified, and every row makes sense by itself.

use syscalls::{Arg, Route, Size, X86_64, row};

#[test]
fn numbers_strictly_increase() {
    assert!(X86_64.windows(2).all(|pair| pair[0].nr < pair[1].nr));
}

#[test]
fn every_number_is_classified() {
    for nr in 0..=syscalls::NR_MAX {
        let hole = syscalls::UNASSIGNED
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&nr));
        assert_eq!(row(nr).is_none(), hole, "number {nr}");
    }
    assert_eq!(row(syscalls::NR_MAX + 1).map(|row| row.nr), None);
}

#[test]
fn row_finds_itself() {
    for expected in X86_64 {
        assert_eq!(row(expected.nr).map(|row| row.name), Some(expected.name));
    }
}

fn size_of(arg: Arg) -> Option<Size> {
    match arg {
        Arg::In(size) | Arg::InSome(size) | Arg::Out(size) => Some(size),
        Arg::InOut(size) | Arg::InOutAny(size) | Arg::OutRet(size, _) => Some(size),
        Arg::IovIn(i) | Arg::IovOut(i) | Arg::MmsgIn(i) | Arg::MmsgOut(i) => Some(Size::Arg(i)),
        _ => None,
    }
}

fn check_sizes(name: &str, kinds: &[Arg]) {
    for arg in kinds {
        match size_of(*arg) {
            Some(Size::Arg(i) | Size::ArgPlus(i, _) | Size::Times(i, _) | Size::Bits(i)) => {
                let count = kinds.get(usize::from(i)).copied().unwrap_or(Arg::Addr);
                assert!(
                    matches!(count, Arg::Int | Arg::Int32),
                    "{name}: argument {i}"
                );
            }
            Some(Size::At(i)) => {
                let length = kinds.get(usize::from(i)).copied();
                let pointer = matches!(
                    length,
                    Some(Arg::InOut(Size::Bytes(4)) | Arg::InOutAny(Size::Bytes(4)))
                );
                assert!(pointer, "{name}: argument {i}");
            }
            _ => {}
        }
    }
}

#[test]
fn sizes_point_at_numbers() {
    for row in X86_64 {
        assert!(row.args.len() <= 6, "{}", row.name);
        check_sizes(row.name, row.args);
    }
}

#[test]
fn sizes_of_commands_point_at_numbers() {
    for command in syscalls::command::commands() {
        let row = row(command.nr).expect("a command belongs to a call");
        let at = row
            .args
            .iter()
            .position(|arg| *arg == Arg::ByCommand)
            .expect("by command");
        let mut kinds = [Arg::Int; 6];
        kinds[..row.args.len()].copy_from_slice(row.args);
        kinds[at] = command.arg;
        kinds[at + 1..at + 1 + command.then.len()].copy_from_slice(command.then);
        check_sizes(command.name, &kinds);
    }
}

#[test]
fn timeouts_and_streams_are_in_the_column_of_interruptions() {
    for row in X86_64 {
        let has = |meant: fn(&Arg) -> bool| row.args.iter().any(meant);
        let waits = [
            "timed",
            "sleep",
            "poll_wait",
            "poll_pwait",
            "getevents",
            "futex_wait",
        ];
        let is_timed = waits.iter().any(|part| row.name.contains(part)) && !row.args.is_empty();
        if is_timed || has(|arg| matches!(arg, Arg::Timeout(_))) {
            assert!(row.interruption.timeout.is_some(), "{}", row.name);
        }
        let has_many = has(|arg| matches!(arg, Arg::IovKept(_) | Arg::MmsgIn(_) | Arg::MmsgOut(_)));
        if has_many || syscalls::pieces(row.nr) != syscalls::Pieces::None {
            assert!(row.interruption.partial.is_some(), "{}", row.name);
        }
    }
}

#[test]
fn going_home_is_explained() {
    for row in X86_64.iter().filter(|row| row.route == Route::GoHome) {
        assert!(row.gap.contains("brings the process home"), "{}", row.name);
    }
    for command in syscalls::command::commands().filter(|command| command.route == Route::GoHome) {
        assert!(
            command.gap.contains("brings the process home"),
            "{}",
            command.name
        );
    }
}

#[test]
fn numbers_of_well_known_calls() {
    let known = [
        (0, "read"),
        (9, "mmap"),
        (59, "execve"),
        (60, "exit"),
        (157, "prctl"),
        (202, "futex"),
        (231, "exit_group"),
        (257, "openat"),
        (318, "getrandom"),
        (334, "rseq"),
        (336, "uprobe"),
        (424, "pidfd_send_signal"),
        (435, "clone3"),
        (450, "set_mempolicy_home_node"),
        (451, "cachestat"),
        (462, "mseal"),
        (463, "setxattrat"),
        (467, "open_tree_attr"),
        (468, "file_getattr"),
        (469, "file_setattr"),
    ];
    for (nr, name) in known {
        assert_eq!(row(nr).map(|row| row.name), Some(name));
    }
}
