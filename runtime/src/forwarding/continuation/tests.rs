use sys::errno::ERESTARTSYS;

use super::Reply::{Full, Interrupted, Returned, Withheld};
use super::Step::{Repeat, Return, Send, SendRest};
use super::*;

const EINTR: i64 = -(libc::EINTR as i64);
const EPIPE: i64 = -(libc::EPIPE as i64);
/// Bytes that each call is for.
const WANTED: u64 = 100;

#[derive(Default)]
struct Given {
    is_leaving: bool,
    has_signal: bool,
    minds_terminal: bool,
    has_position: bool,
    has_failed: bool,
    /// How often a fact was asked that only home knows.
    round_trips: usize,
}

impl Facts for Given {
    fn is_leaving(&mut self) -> bool {
        self.is_leaving
    }

    fn has_signal(&mut self) -> bool {
        self.has_signal
    }

    fn minds_terminal(&mut self) -> bool {
        self.minds_terminal
    }

    fn is_short(&mut self, done: u64) -> bool {
        done < WANTED
    }

    fn has_position(&mut self) -> bool {
        self.round_trips += 1;
        self.has_position
    }

    fn can_receive_more(&mut self) -> bool {
        self.round_trips += 1;
        !self.has_failed
    }
}

fn given(change: impl FnOnce(&mut Given)) -> Given {
    let mut facts = Given::default();
    change(&mut facts);
    facts
}

fn steps<const N: usize>(transfer: Transfer, mut facts: Given, replies: [Reply; N]) -> [Step; N] {
    let mut call = Continuation::new(0, transfer);
    replies.map(|reply| call.next(reply, &mut facts))
}

#[test]
fn a_call_that_is_complete_costs_no_further_round_trip() {
    use Transfer::{Read, ReceiveAll, Write, WriteAt};
    for transfer in [Transfer::None, Read, Write, WriteAt, ReceiveAll] {
        for result in [WANTED as i64, 0, EPIPE, EINTR, ERESTARTSYS] {
            let mut facts = Given::default();
            let step = Continuation::new(0, transfer).next(Returned(result), &mut facts);
            assert_eq!((step, facts.round_trips), (Return(result), 0));
        }
    }
}

#[test]
fn an_interruption_that_the_guest_does_not_see_is_hidden() {
    let replies = [Interrupted(ERESTARTSYS), Interrupted(EINTR), Returned(1)];
    let found = steps(Transfer::None, Given::default(), replies);
    assert_eq!(found, [Repeat, Repeat, Return(1)]);
}

#[test]
fn a_move_ends_a_call_with_the_code_by_which_it_is_repeated() {
    let code = |reply, minds_terminal| {
        let facts = given(|it| (it.is_leaving, it.minds_terminal) = (true, minds_terminal));
        steps(Transfer::None, facts, [reply])
    };
    assert_eq!(code(Withheld, false), [Return(ERESTARTNOINTR)]);
    assert_eq!(code(Interrupted(ERESTARTSYS), false), [Return(ERESTARTSYS)]);
    assert_eq!(
        code(Interrupted(ERESTARTSYS), true),
        [Return(ERESTARTNOINTR)]
    );
    // Natively a handler would have ended this wait, in spite of SA_RESTART.
    assert_eq!(code(Interrupted(EINTR), false), [Return(ERESTARTNOHAND)]);
    let found = steps(
        Transfer::None,
        Given::default(),
        [Interrupted(EINTR), Withheld],
    );
    assert_eq!(found, [Repeat, Return(ERESTARTNOHAND)]);
}

#[test]
fn an_internal_call_never_returns_the_restart_code_of_home() {
    let (mut call, mut facts) = (Continuation::internal(0), given(|it| it.is_leaving = true));
    assert_eq!(call.next(Interrupted(ERESTARTSYS), &mut facts), Send);
    assert_eq!(call.next(Returned(7), &mut facts), Return(7));
}

#[test]
fn a_short_write_continues_unless_natively_it_would_end() {
    let write = |facts| steps(Transfer::Write, facts, [Returned(30)]);
    assert_eq!(write(Given::default()), [SendRest(30)]);
    assert_eq!(write(given(|it| it.has_signal = true)), [Return(30)]);
    assert_eq!(write(given(|it| it.is_leaving = true)), [Return(30)]);
    assert_eq!(write(given(|it| it.has_position = true)), [Return(30)]);
}

#[test]
fn whatever_ends_the_rest_the_bytes_before_it_count() {
    for end in [
        Returned(EPIPE),
        Returned(0),
        Returned(ERESTARTSYS),
        Withheld,
    ] {
        let replies = [Full(40), Interrupted(ERESTARTSYS), Returned(5), end];
        let found = steps(Transfer::Write, Given::default(), replies);
        assert_eq!(
            found,
            [SendRest(40), SendRest(40), SendRest(45), Return(45)]
        );
    }
}

#[test]
fn no_signal_or_move_cuts_a_write_to_a_file() {
    let mut facts = given(|it| (it.has_position, it.is_leaving) = (true, true));
    let mut call = Continuation::new(0, Transfer::Write);
    assert_eq!(call.next(Full(40), &mut facts), SendRest(40));
    assert_eq!(call.next(Withheld, &mut facts), SendRest(40));
    assert!(!call.is_interruptible());
    assert_eq!(call.next(Returned(60), &mut facts), Return(100));
}

#[test]
fn a_long_read_continues_only_in_a_file() {
    let replies = [Full(40), Full(40), Returned(3)];
    let found = steps(Transfer::Read, given(|it| it.has_position = true), replies);
    assert_eq!(found, [SendRest(40), SendRest(80), Return(83)]);
    assert_eq!(
        steps(Transfer::Read, Given::default(), [Full(40)]),
        [Return(40)]
    );
}

#[test]
fn a_receive_that_waits_for_all_continues_while_its_socket_is_whole() {
    let found = steps(
        Transfer::ReceiveAll,
        Given::default(),
        [Returned(30), Returned(70)],
    );
    assert_eq!(found, [SendRest(30), Return(100)]);
    let found = steps(
        Transfer::ReceiveAll,
        given(|it| it.has_failed = true),
        [Returned(30)],
    );
    assert_eq!(found, [Return(30)]);
}

#[test]
fn a_call_that_was_cut_by_a_move_has_one_result() {
    let transfer = Continuation::resumed(0, Progress::Partial(30));
    assert_eq!(
        [70, EPIPE, ERESTARTSYS].map(|rest| transfer.whole(rest)),
        [100, 30, 30]
    );
    let connect = Continuation::resumed(libc::SYS_connect as u32, Progress::Waiting);
    let [already, in_progress] = [libc::EALREADY, libc::EINPROGRESS].map(|errno| -i64::from(errno));
    assert_eq!(connect.whole(already), in_progress);
}

#[test]
fn a_read_is_made_again_until_it_has_its_low_water_mark() {
    let fresh = Continuation::resumed(0, Progress::Fresh);
    assert!(fresh.reads_on(3, true));
    assert!(!fresh.reads_on(3, false) && !fresh.reads_on(ERESTARTSYS, true));
    let below = Continuation::resumed(0, Progress::BelowLowWater(3));
    assert!(below.reads_on(ERESTARTSYS, false) && !below.reads_on(0, true));
}

#[test]
fn the_rest_of_a_read_of_a_device_outlasts_another_stop() {
    let rest_of = |nr: i64| Continuation::resumed(nr as u32, Progress::Partial(3));
    for nr in [libc::SYS_read, libc::SYS_readv, libc::SYS_pread64] {
        assert!(rest_of(nr).reads_on(ERESTARTNOINTR, false) && !rest_of(nr).reads_on(5, false));
    }
    assert!(!rest_of(libc::SYS_write).reads_on(ERESTARTNOINTR, false));
}
