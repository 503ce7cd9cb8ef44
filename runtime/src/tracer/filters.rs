//! The system-call filters of bodies, made of the table's rules.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use sys::seccomp::{Condition, DescriptorCalls, Rules, assemble};
use syscalls::{descriptors, filter};

/// Calls about high descriptors.
pub(crate) const HIGH_DESCRIPTORS: DescriptorCalls = DescriptorCalls {
    from: descriptors::HIGH,
    calls: &descriptors::CALLS,
};

/// A kind of body, as far as its filter depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Kind {
    /// The process has used CPU time elsewhere.
    pub(crate) counts: bool,
    /// It may lock as much memory as at home.
    pub(crate) holds_locks: bool,
    /// It has high descriptors, or may soon have some.
    pub(crate) has_high: bool,
    /// It may have paged objects.
    pub(crate) is_apart: bool,
    /// This node limits its memory.
    pub(crate) has_memory_limit: bool,
}

/// System call filters of bodies. Each is assembled when it is first needed.
#[derive(Default)]
pub(crate) struct Filters(HashMap<Kind, Vec<[u8; 8]>>);

impl Filters {
    /// That of a body.
    pub(crate) fn of(&mut self, kind: Kind) -> Result<&[[u8; 8]], String> {
        Ok(match self.0.entry(kind) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(assemble(&rules(kind))?),
        })
    }
}

/// The table's filter rules in the assembler's terms.
fn rules(kind: Kind) -> Rules {
    let trace_with = match kind.counts {
        true => &filter::CPU_TIME_CALLS[..],
        false => &[],
    };
    let mut rules = Rules {
        allow: Vec::new(),
        trace: Vec::new(),
        trace_with: trace_with.to_vec(),
        allow_about: (!kind.has_high).then_some(HIGH_DESCRIPTORS),
    };
    let is_locked = |rule: &filter::Rule| filter::LOCK_CALLS.contains(&rule.nr);
    let all = match kind.is_apart {
        true => filter::rules_apart(sys::stub::OWN_CALL),
        false => filter::rules(),
    };
    for rule in all {
        let grows = crate::host_limits::GROWING_CALLS.contains(&rule.nr.into());
        if !kind.holds_locks && is_locked(&rule) || kind.has_memory_limit && grows {
            continue;
        }
        let conditions = rule
            .when
            .iter()
            .map(|c| Condition {
                arg: c.arg,
                mask: c.mask,
                value: c.value,
            })
            .collect();
        match rule.action {
            filter::Action::Allow => rules.allow.push((rule.nr, conditions)),
            filter::Action::Trace => rules.trace.push(rule.nr),
            filter::Action::Notify => {}
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use sys::seccomp::{NOWHERE, passing_call, passing_from_nowhere, stopping};

    const NATIVE: u32 = 0xc000_003e;
    const KILL: u32 = libc::SECCOMP_RET_KILL_PROCESS;
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;

    /// The words of a `struct seccomp_data`.
    fn data(nr: u32, arch: u32, from: u64, args: [u64; 6]) -> Vec<u32> {
        let halves = |value: u64| [value as u32, (value >> 32) as u32];
        let args = args.into_iter().flat_map(halves);
        [nr, arch]
            .into_iter()
            .chain(halves(from))
            .chain(args)
            .collect()
    }

    /// Executes a filter as the kernel does.
    fn run(program: &[[u8; 8]], data: &[u32]) -> u32 {
        let (mut at, mut word) = (0, 0);
        loop {
            let [a, b, jt, jf, value @ ..] = program[at];
            let value = u32::from_ne_bytes(value);
            let jump = |condition: bool| usize::from(if condition { jt } else { jf });
            at += 1;
            match u16::from_ne_bytes([a, b]) {
                0x00 => word = value,
                0x20 => word = data[value as usize / 4],
                0x54 => word &= value,
                0x05 => at += value as usize,
                0x15 => at += jump(word == value),
                0x25 => at += jump(word > value),
                0x35 => at += jump(word >= value),
                0x06 => return value,
                other => panic!("instruction {other:#x}"),
            }
        }
    }

    fn is_about_high(nr: u32, args: &[u64; 6]) -> bool {
        let is_meant = |(of, command): &(u32, Option<u32>)| {
            *of == nr && command.is_none_or(|command| command == args[1] as u32)
        };
        args[0] as u32 >= 1024 && descriptors::CALLS.iter().any(is_meant)
    }

    /// What the rules say about a native call.
    fn wanted(rules: &Rules, nr: u32, args: &[u64; 6]) -> u32 {
        let first = args[0] as u32;
        let holds = |c: &Condition| match c.mask {
            Some(mask) => args[usize::from(c.arg)] & mask == c.value,
            None => args[usize::from(c.arg)] != c.value,
        };
        let allows = |(of, when): &(u32, Vec<Condition>)| *of == nr && when.iter().all(holds);
        if rules.trace.contains(&nr) || rules.trace_with.contains(&(nr, first)) {
            libc::SECCOMP_RET_TRACE
        } else if rules.allow.iter().any(allows)
            || rules.allow_about.is_some() && is_about_high(nr, args)
        {
            ALLOW
        } else {
            libc::SECCOMP_RET_USER_NOTIF
        }
    }

    #[test]
    fn a_filter_does_what_its_rules_say_for_every_call() {
        let bits = (0..64).map(|bit| 1 << bit);
        let others = [102, 103, 1023, 0x5450, 0x5451, u64::MAX];
        let values: Vec<u64> = (0..4).chain(bits).chain(others).collect();
        for bits in 0..32 {
            let [counts, holds_locks, has_high, is_apart, has_memory_limit] =
                [1, 2, 4, 8, 16].map(|bit| bits & bit != 0);
            let kind = Kind {
                counts,
                holds_locks,
                has_high,
                is_apart,
                has_memory_limit,
            };
            let rules = rules(kind);
            let program = assemble(&rules).unwrap();
            for nr in (0..700).chain([u32::MAX >> 2]) {
                for (index, value) in values.iter().enumerate() {
                    // One argument after another, and all at once.
                    let one = std::array::from_fn(|at| if at == index % 6 { *value } else { 0 });
                    let first = [*value, 0, 0, 0, 0, 0];
                    let second = [5000, *value, 0, 0, 0, 0];
                    let two = [0, 0, *value, *value, 0, 0];
                    for args in [one, first, second, [*value; 6], two] {
                        let action = run(&program, &data(nr, NATIVE, 0x1000, args));
                        assert_eq!(action, wanted(&rules, nr, &args), "call {nr}, {args:x?}");
                    }
                }
                for (nr, arch) in [
                    (nr, 0x4000_0003),
                    (nr | 1 << 30, NATIVE),
                    (nr | 1 << 31, NATIVE),
                ] {
                    let action = run(&program, &data(nr, arch, 0x1000, [0; 6]));
                    assert_eq!(
                        action,
                        libc::SECCOMP_RET_USER_NOTIF,
                        "call {nr:#x} of {arch:#x}"
                    );
                }
            }
        }
    }

    #[test]
    fn the_second_filter_stops_calls_about_high_descriptors() {
        let program = stopping(&HIGH_DESCRIPTORS);
        for nr in 0..500 {
            for command in [0, 1, 2, 3, 4, 0x5450, 0x5451, 0x5421] {
                for fd in [0, 5, 1023, 1024, 5000, u64::MAX, 1 << 40] {
                    let args = [fd, command, 0, 0, 0, 0];
                    let wanted = match is_about_high(nr, &args) {
                        true => libc::SECCOMP_RET_TRACE,
                        false => ALLOW,
                    };
                    let action = run(&program, &data(nr, NATIVE, 0x1000, args));
                    assert_eq!(action, wanted, "call {nr}, {args:x?}");
                }
            }
        }
        assert_eq!(run(&program, &data(3, 0x4000_0003, 0, [5000; 6])), ALLOW);
    }

    #[test]
    fn filters_of_programs_let_only_calls_of_tracers_pass() {
        let judged = |front: Vec<u8>, data: Vec<u32>| {
            let mut program = front.as_chunks::<8>().0.to_vec();
            program.push([0x06, 0, 0, 0, 0, 0, 0, 0x80]);
            run(&program, &data)
        };
        let from = |address| judged(passing_from_nowhere(), data(39, NATIVE, address, [0; 6]));
        assert_eq!(from(NOWHERE), ALLOW);
        // The highest address of a program with five levels of page tables, and the vsyscall page.
        for address in [
            0,
            0x40_1000,
            0x7fff_ffff_effe,
            (1 << 56) - 1,
            0xffff_ffff_ff60_0000,
        ] {
            assert_eq!(from(address), KILL, "{address:#x}");
        }

        let room = 0x7f12_3456_7000;
        let call = |nr, arch, args| {
            let front = passing_call(libc::SYS_munmap, &[(0, room), (1, 4096)]);
            judged(front, data(nr, arch, 0x1000, args))
        };
        assert_eq!(call(11, NATIVE, [room, 4096, 7, 7, 7, 7]), ALLOW);
        assert_eq!(call(11, 0x4000_0003, [room, 4096, 0, 0, 0, 0]), KILL);
        assert_eq!(call(10, NATIVE, [room, 4096, 0, 0, 0, 0]), KILL);
        assert_eq!(call(11, NATIVE, [room, 8192, 0, 0, 0, 0]), KILL);
        assert_eq!(call(11, NATIVE, [room | 1 << 60, 4096, 0, 0, 0, 0]), KILL);
    }
}
