use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the news of an outage of a day, each with its second.
fn outage(timeout: Option<Duration>, stake: Stake, answer: Answer) -> Vec<(u32, News)> {
    let mut contact = Contact::new(timeout);
    let news = |second| {
        let sample = Sample {
            step: SECOND,
            unheard: SECOND * second,
            answer,
            stake,
        };
        Some((second, contact.observe(sample)?))
    };
    (1..86_400).filter_map(news).collect()
}

#[test]
fn the_wait_follows_the_stake() {
    for (stake, seconds) in [
        (Stake::Nothing, 15),
        (Stake::Snapshots(10 * SECOND), 4),
        (Stake::Reruns(60 * SECOND), 15),
        (Stake::Reruns(3600 * SECOND), 360),
        (Stake::Reruns(36_000 * SECOND), 900),
        (Stake::Processes, 900),
    ] {
        let last = outage(None, stake, Answer::None).pop();
        assert_eq!(
            last,
            Some((seconds, News::Lost(Loss::Timeout))),
            "{stake:?}"
        );
    }
}

#[test]
fn no_work_starts_again_before_the_timeout_of_the_user() {
    for (timeout, stake, seconds) in [
        (600, Stake::Reruns(SECOND), 600),
        (43_200, Stake::Reruns(7200 * SECOND), 43_200),
        (10, Stake::Reruns(7200 * SECOND), 10),
        (600, Stake::Snapshots(10 * SECOND), 4),
        (600, Stake::Nothing, 15),
    ] {
        let last = outage(Some(timeout * SECOND), stake, Answer::None).pop();
        assert_eq!(
            last,
            Some((seconds, News::Lost(Loss::Timeout))),
            "{stake:?}"
        );
    }
}

#[test]
fn only_proof_ends_a_wait_for_ever() {
    let news = |answer| outage(Some(Duration::MAX), Stake::Processes, answer);
    let (silent, lost) = ((7, News::Silent(Duration::MAX)), News::Lost(Loss::Proof));
    assert_eq!(news(Answer::None), [silent]);
    assert_eq!(news(Answer::Refusal), [silent, (9, lost)]);
    assert_eq!(news(Answer::Gone), [(4, lost)]);
}

/// The stake at each phase of a start and of a move.
const PHASES: [(&str, Stake); 8] = [
    ("the runtime starts", Stake::Nothing),
    ("the image is in transit", Stake::Nothing),
    ("the program has had no effect", Stake::Reruns(SECOND)),
    ("it has had one", Stake::Processes),
    ("it has a snapshot", Stake::Snapshots(SECOND)),
    ("it is recalled", Stake::Processes),
    ("its pages follow it home", Stake::Processes),
    ("it is at home", Stake::Nothing),
];

#[derive(Debug, Clone)]
enum Spell {
    Heard(u32),
    Cut(u32),
    /// Too short to prove anything, and followed by a second of silence.
    Refused(u32),
    Asleep(u32),
    /// The process reaches its next phase, which a late message can bring about in an outage too.
    Advances,
}

fn spell() -> impl Strategy<Value = Spell> {
    prop_oneof![
        (1..5_u32).prop_map(Spell::Heard),
        (1..10_u32).prop_map(Spell::Cut),
        (10..700_u32).prop_map(Spell::Cut),
        (1..7_u32).prop_map(Spell::Refused),
        (13..50_000_u32).prop_map(Spell::Asleep),
        Just(Spell::Advances),
    ]
}

/// Checks the news of a history that begins in `phase` against a count of its silent waking seconds.
fn check(mut phase: usize, history: &[Spell]) {
    let (mut contact, mut unheard, mut awake) = (Contact::new(None), 0, 0);
    let (mut is_told, mut is_lost) = (false, false);
    for spell in history {
        let (samples, step) = match *spell {
            Spell::Heard(seconds) | Spell::Cut(seconds) => (seconds, 1),
            Spell::Refused(seconds) => (seconds + 1, 1),
            Spell::Asleep(seconds) => (1, seconds),
            Spell::Advances => (0, 0),
        };
        phase += usize::from(samples == 0);
        let (name, stake) = PHASES[phase % PHASES.len()];
        for left in (0..samples).rev() {
            (unheard, awake) = match spell {
                Spell::Heard(_) => (0, 0),
                _ => (unheard + step, awake + u32::from(step == 1)),
            };
            let answer = if matches!(spell, Spell::Refused(_)) && left > 0 {
                Answer::Refusal
            } else {
                Answer::None
            };
            let news = contact.observe(Sample {
                step: SECOND * step,
                unheard: SECOND * unheard,
                answer,
                stake,
            });
            let is_over = awake
                >= match stake {
                    Stake::Processes => 900,
                    Stake::Snapshots(_) => 4,
                    _ => 15,
                };
            let is_due = awake >= 7 && stake != Stake::Nothing;
            match news {
                _ if is_lost => assert_eq!(news, None, "{name}"),
                _ if is_over => assert_eq!(news, Some(News::Lost(Loss::Timeout)), "{name}"),
                Some(News::Silent(wait)) => {
                    assert!(is_due && (!is_told || wait == TIMEOUT), "{name}")
                }
                Some(News::Back(_)) => assert!(is_told && awake == 0, "{name}"),
                Some(News::Lost(_)) => panic!("lost after {awake} s while {name}"),
                None => assert!(if is_told { awake > 0 } else { !is_due }, "{name}"),
            }
            is_lost |= is_over;
            is_told = news.map_or(is_told, |news| matches!(news, News::Silent(_)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn a_host_is_lost_exactly_when_its_wait_is_over(history in prop::collection::vec(spell(), 1..16)) {
        (0..PHASES.len()).for_each(|phase| check(phase, &history));
    }
}
