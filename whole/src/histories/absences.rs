//! Histories of a detached job: its deputy is lost at any moment, also within a handover, and another one takes over.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::calls::Call;
use super::pair::Pair;
use super::{assert_same, seeds, tree};

/// Does something that concerns the deputy's life, and says what.
fn disturb(pair: &mut Pair, random: &mut SmallRng) -> Option<String> {
    let what = match random.random_range(0..30) {
        0 => {
            pair.lose_deputy(false);
            "the deputy is lost"
        }
        1 => {
            pair.lose_deputy(false);
            pair.hand_over();
            "the deputy is lost, and a handover begins"
        }
        2 => {
            pair.replay_handover();
            pair.lose_deputy(false);
            "the deputy is lost behind a replay"
        }
        3..6 => {
            pair.rejoin();
            "a deputy takes over"
        }
        _ => return None,
    };
    Some(format!("  {what}"))
}

#[test]
fn a_job_that_loses_its_deputies_leaves_all_as_on_one_machine() {
    for (mut random, mut history) in seeds(100) {
        let (home, plain) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for call in Vec::from_iter((0..30).map(|_| Call::random(&mut random))) {
            assert_eq!(call.make(home.path()), call.make(plain.path()));
            history.push(format!("home: {call:?}"));
        }
        let mut pair = Pair::new(home.path());
        pair.start_job();
        for _ in 0..120 {
            let call = Call::random(&mut random);
            let (result, native) = (pair.call(&call), call.make(plain.path()));
            history.extend((result.is_ok() || native.is_ok()).then(|| format!("job: {call:?}")));
            assert_eq!(result, native, "{:?} after {history:#?}", pair.problems);
            history.extend(pair.step(&mut random));
            history.extend(disturb(&mut pair, &mut random));
            assert_eq!(pair.problems, [""; 0], "{history:#?}");
        }
        pair.rejoin();
        pair.drain();
        assert_eq!(pair.problems, [""; 0], "{history:#?}");
        assert_same(&tree(home.path()), &tree(plain.path()), &history);
        assert_same(&pair.tree(), &tree(plain.path()), &history);
    }
}

#[test]
fn a_job_sees_all_that_home_has_done_while_it_was_away() {
    for (mut random, mut history) in seeds(100) {
        let home = tempfile::tempdir().unwrap();
        (0..30).for_each(|_| _ = Call::random(&mut random).make(home.path()));
        let mut pair = Pair::new(home.path());
        for _ in 0..3 {
            pair.start_job();
            for turn in 0..50 {
                if turn == 25 {
                    pair.lose_deputy(random.random());
                }
                let (call, is_at_home) = (Call::random(&mut random), turn > 25 && random.random());
                let result = if is_at_home {
                    call.make(home.path())
                } else {
                    pair.call(&call)
                };
                history.push(format!(
                    "{}: {call:?} {result:?}",
                    if is_at_home { "home" } else { "job" }
                ));
                history.extend(pair.step(&mut random));
            }
            pair.rejoin();
            pair.drain();
            pair.start_job();
            assert_same(&pair.tree(), &tree(home.path()), &history);
        }
    }
}
