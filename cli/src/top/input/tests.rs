use daemon::processes::sample::{Node, Sample};
use ratatui::layout::Rect;

use super::*;
use crate::processes::tests::row;
use crate::top::settings::Settings;
use crate::top::state::{Answer, Processor, Question};

fn entry(pid: i32) -> Entry {
    let mut row = row(pid, 1, None);
    row.process.command = format!("burn{pid} -x");
    Entry::new(row, false)
}

fn sample(pids: &[i32]) -> Sample {
    let node = |name: &str| Node {
        name: name.to_owned(),
        state: "up",
        ..Node::default()
    };
    Sample {
        nodes: ["n1", "n2", "n3"].map(node).into(),
        entries: pids.iter().map(|pid| entry(*pid)).collect(),
        failure: None,
        passed: 1.0,
    }
}

fn state(pids: &[i32]) -> State {
    let mut state = State::new(Settings {
        sort: "pid".to_owned(),
        ..Settings::default()
    });
    state.take_in(sample(pids));
    state
}

fn press(state: &mut State, codes: &[KeyCode]) -> Vec<Action> {
    let press = |code: &KeyCode| state.key(KeyEvent::from(*code));
    codes.iter().filter_map(press).collect()
}

/// Types a text; a new line is Enter.
fn type_in(state: &mut State, text: &str) -> Vec<Action> {
    let code = |letter| match letter {
        '\n' => KeyCode::Enter,
        letter => KeyCode::Char(letter),
    };
    press(state, &text.chars().map(code).collect::<Vec<_>>())
}

fn selected(state: &State) -> Option<i32> {
    state.entry().map(|entry| entry.row.process.pid)
}

fn shown(state: &State) -> Vec<i32> {
    let pids = state
        .lines
        .iter()
        .map(|line| state.at(line).row.process.pid);
    pids.collect()
}

const DOWN: KeyCode = KeyCode::Down;

#[test]
fn a_process_stays_selected_wherever_its_line_is() {
    let mut state = State::new(Settings {
        sort: "pid".to_owned(),
        ..Settings::default()
    });
    assert_eq!(press(&mut state, &[DOWN, KeyCode::Char('G')]), []);
    assert_eq!(
        (&state.mode, state.said.as_str()),
        (&Mode::List, "no process is selected")
    );
    state.take_in(sample(&[1, 2, 3]));
    assert_eq!(selected(&state), Some(1));
    press(&mut state, &[DOWN]);
    state.take_in(sample(&[3, 4, 2, 0]));
    assert_eq!(selected(&state), Some(2));
    // The selected process has ended: the one in its place is selected.
    state.take_in(sample(&[0, 4, 5]));
    assert_eq!(selected(&state), Some(4));
    press(&mut state, &[KeyCode::End, DOWN, DOWN]);
    assert_eq!(selected(&state), Some(5));
    press(&mut state, &[KeyCode::PageUp, KeyCode::Up, KeyCode::Home]);
    assert_eq!(selected(&state), Some(0));
    state.take_in(sample(&[]));
    assert_eq!(
        press(
            &mut state,
            &[KeyCode::Char('i'), KeyCode::End, KeyCode::F(8)]
        ),
        []
    );
}

#[test]
fn a_process_moves_only_by_the_menu() {
    let mut state = state(&[7, 8]);
    assert_eq!(type_in(&mut state, "/burn8\nhbmyv"), []);
    assert_eq!(selected(&state), Some(8), "a search selects");
    press(&mut state, &[KeyCode::Esc, KeyCode::Esc, KeyCode::Esc]);
    let moved = |pids: &[i32], to: &str| Action::Move {
        pids: pids.to_owned(),
        to: to.to_owned(),
    };
    assert_eq!(type_in(&mut state, "G\n"), [moved(&[8], "home")]);
    assert_eq!(type_in(&mut state, "Gbe\n"), [moved(&[8], "best")]);
    type_in(&mut state, "Gn2");
    let Mode::Menu(menu, _) = &state.mode else {
        panic!("no menu: {:?}", state.mode);
    };
    assert_eq!(menu.title, "Move process 8 (burn8) to");
    // The process is the one that was selected when the menu was opened.
    state.take_in(sample(&[1, 7]));
    assert_eq!(type_in(&mut state, "\n"), [moved(&[8], "n2")]);
    assert_eq!(
        type_in(&mut state, "Gn9\n"),
        [moved(&[7], "n9")],
        "a node without processes"
    );
    press(&mut state, &[KeyCode::Home]);
    assert_eq!(type_in(&mut state, "  G\n"), [moved(&[1, 7], "home")]);
    assert_eq!(press(&mut state, &[KeyCode::Char('G'), KeyCode::Esc]), []);
}

#[test]
fn quitting_takes_a_key_for_it() {
    let mut state = state(&[7]);
    assert_eq!(press(&mut state, &[KeyCode::Esc, KeyCode::Enter]), []);
    assert_eq!(press(&mut state, &[KeyCode::Char('q')]), [Action::Quit]);
    assert_eq!(press(&mut state, &[KeyCode::F(10)]), [Action::Quit]);
    let control = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    state.mode = Mode::Filter;
    assert_eq!(state.key(control), Some(Action::Quit));
    let control = KeyEvent::new(KeyCode::Char('l'), KeyModifiers::CONTROL);
    assert_eq!(state.key(control), Some(Action::Redraw));
}

#[test]
fn a_pid_is_typed() {
    let mut state = state(&[1, 14, 4, 41]);
    type_in(&mut state, "4");
    assert_eq!(selected(&state), Some(4), "a whole pid comes first");
    type_in(&mut state, "1");
    assert_eq!(selected(&state), Some(41));
    type_in(&mut state, "i");
    assert!(state.settings.details, "other keys have their meaning");
    type_in(&mut state, "9");
    assert_eq!((selected(&state), &state.mode), (Some(41), &Mode::List));
    assert_eq!(state.said, "there is no process 9");
}

#[test]
fn nodes_are_found_by_name() {
    let mut state = state(&[7]);
    press(&mut state, &[KeyCode::Tab]);
    type_in(&mut state, "/N3\n");
    assert_eq!((state.node, selected(&state)), (Some(2), Some(7)));
    press(&mut state, &[KeyCode::Enter]);
    assert_eq!(state.filter.host.as_deref(), Some("n3"));
}

#[test]
fn one_that_may_only_look_changes_nothing() {
    let mut state = state(&[7]);
    state.is_read_only = true;
    let keys = ['G', 'k', '[', ']', 'a'].map(KeyCode::Char);
    assert_eq!(press(&mut state, &keys), []);
    assert!(state.said.contains("--readonly") && state.mode == Mode::List);
}

#[test]
fn all_branches_are_folded_at_once() {
    let mut sample = sample(&[1, 2, 3]);
    sample.entries[1].row.process.parent = 1;
    sample.entries[2].row.process.parent = 2;
    let mut state = state(&[]);
    state.take_in(sample);
    type_in(&mut state, "t*");
    assert_eq!(shown(&state), [1]);
    type_in(&mut state, "*");
    assert_eq!(shown(&state), [1, 2, 3]);
}

#[test]
fn signals_and_nice_values_are_for_the_tagged() {
    let mut state = state(&[7, 8, 9]);
    let signal = |processes: &[i32], signal| Action::Signal {
        processes: processes.iter().map(|pid| (*pid, 0)).collect(),
        signal,
    };
    assert_eq!(type_in(&mut state, "k\n"), [signal(&[7], 15)]);
    assert_eq!(type_in(&mut state, "k9\n"), [signal(&[7], 9)]);
    assert_eq!(type_in(&mut state, "kstop\n"), [signal(&[7], 19)]);
    type_in(&mut state, "  ");
    assert_eq!(type_in(&mut state, "k1\n"), [signal(&[7, 8], 1)]);
    let values = vec![((7, 0), 1), ((8, 0), 1)];
    assert_eq!(
        press(&mut state, &[KeyCode::F(8)]),
        [Action::Nice { values }]
    );
    type_in(&mut state, "U");
    let values = vec![((9, 0), -1)];
    assert_eq!(
        press(&mut state, &[KeyCode::F(7)]),
        [Action::Nice { values }]
    );
    // A job can name any.
    state.sample.entries[2].row.process.nice = i32::MAX;
    let values = vec![((9, 0), 19)];
    assert_eq!(
        press(&mut state, &[KeyCode::F(8)]),
        [Action::Nice { values }]
    );
    state.take_in(sample(&[7]));
    type_in(&mut state, " ");
    state.take_in(sample(&[8]));
    assert!(state.tagged.is_empty(), "it has ended");
}

#[test]
fn guests_are_left_to_their_home() {
    let mut state = state(&[7]);
    state.sample.entries[0].is_guest = true;
    for key in ["G", "k", "]", "a", "e"] {
        assert_eq!(type_in(&mut state, key), []);
        assert_eq!(state.said, "process 7 is a guest of node 1: do this there");
    }
    state.settings.details = true;
    assert_eq!(state.question(), None);
}

#[test]
fn searching_and_filtering() {
    let mut state = state(&[7, 17, 27, 30]);
    type_in(&mut state, "/N7");
    assert_eq!(selected(&state), Some(7));
    press(&mut state, &[KeyCode::Backspace, KeyCode::Backspace]);
    type_in(&mut state, "7");
    press(&mut state, &[KeyCode::F(3)]);
    assert_eq!(selected(&state), Some(17));
    press(&mut state, &[KeyCode::F(3), KeyCode::F(3)]);
    assert_eq!(selected(&state), Some(7), "from the beginning again");
    press(&mut state, &[KeyCode::Up]);
    assert_eq!(selected(&state), Some(27));
    type_in(&mut state, "z");
    assert_eq!(
        (selected(&state), state.said.as_str()),
        (Some(27), "not found")
    );
    press(&mut state, &[KeyCode::Esc]);
    assert_eq!(selected(&state), Some(7), "as before the search");
    type_in(&mut state, "\\n3|N17\n");
    assert_eq!((shown(&state), selected(&state)), (vec![17, 30], Some(30)));
    press(&mut state, &[KeyCode::Esc]);
    assert_eq!(shown(&state).len(), 4);
    type_in(&mut state, "uann\n");
    assert_eq!(state.filter.user.as_deref(), Some("ann"));
    press(&mut state, &[KeyCode::Tab, KeyCode::Right, KeyCode::Enter]);
    assert_eq!(state.filter.host.as_deref(), Some("n2"));
    assert!(state.lines.is_empty());
}

#[test]
fn processes_are_sorted_as_in_htop() {
    let mut state = state(&[2, 1]);
    type_in(&mut state, "N");
    assert_eq!(shown(&state), [1, 2]);
    type_in(&mut state, "I");
    assert_eq!(shown(&state), [2, 1]);
    for (key, column) in [("P", "cpu"), ("M", "rss"), ("T", "time")] {
        type_in(&mut state, key);
        assert_eq!(
            (state.settings.sort.as_str(), state.settings.is_inverted),
            (column, false)
        );
    }
    type_in(&mut state, "<user\n");
    assert_eq!(state.settings.sort, "user");
}

#[test]
fn the_picture_can_be_held() {
    let mut state = state(&[1]);
    type_in(&mut state, "Z");
    state.take_in(sample(&[2]));
    assert_eq!(shown(&state), [1]);
    type_in(&mut state, "Z");
    state.take_in(sample(&[2]));
    assert_eq!(shown(&state), [2]);
}

#[test]
fn setup_and_tree_change_the_settings() {
    let mut state = state(&[1]);
    press(&mut state, &[KeyCode::F(2)]);
    type_in(&mut state, "  ");
    assert!(state.settings.nodes, "switched off and on");
    press(
        &mut state,
        &[KeyCode::End, KeyCode::Enter, KeyCode::Esc, KeyCode::F(5)],
    );
    assert_eq!(
        (state.settings.shown.as_slice(), state.settings.tree),
        (&["written".to_owned()][..], true)
    );
    assert_eq!(state.mode, Mode::List);
    // What is typed finds a choice; the column is then moved to the left.
    type_in(&mut state, "Swhy\n");
    press(&mut state, &[KeyCode::F(7)]);
    type_in(&mut state, "light\n");
    press(&mut state, &[KeyCode::Esc]);
    let Settings { hidden, order, .. } = &state.settings;
    assert_eq!(hidden[..], ["why"]);
    assert_eq!(order[11..13], ["why", "time"]);
    assert_eq!(
        (state.settings.scheme.as_str(), state.settings.colour),
        ("light", true)
    );
    type_in(&mut state, "Slight\n");
    assert!(!state.settings.colour, "the same again: none");
}

#[test]
fn the_mouse_selects_sorts_and_chooses() {
    let mut state = state(&[1, 2]);
    let at = |y| Rect::new(0, y, 10, 1);
    let click = |state: &mut State, row| {
        state.mouse(MouseEvent {
            kind: MouseEventKind::Down(MouseButton::Left),
            column: 3,
            row,
            modifiers: KeyModifiers::NONE,
        })
    };
    state.drawn.targets = vec![
        (at(0), Target::Column("pid")),
        (at(1), Target::Line(1)),
        (at(2), Target::Command(Command::Move)),
    ];
    assert_eq!(click(&mut state, 1), None);
    assert_eq!(selected(&state), Some(2));
    click(&mut state, 0);
    assert_eq!(
        shown(&state),
        [2, 1],
        "the same column: the other way round"
    );
    click(&mut state, 9);
    click(&mut state, 2);
    assert!(matches!(&state.mode, Mode::Menu(_, Purpose::Move(pids)) if pids == &[2]));
    assert_eq!(click(&mut state, 1), None, "the menu is before the list");
    state.drawn.targets.push((at(3), Target::Choice(3)));
    assert_eq!(click(&mut state, 3), None);
    let to = "n2".to_owned();
    let pids = vec![2];
    assert_eq!(click(&mut state, 3), Some(Action::Move { pids, to }));
}

#[test]
fn a_selection_follows_its_process_but_for_the_first_line() {
    let mut state = state(&[2, 3, 4]);
    state.take_in(sample(&[1, 2, 3, 4]));
    assert_eq!(selected(&state), Some(1), "nothing was selected yet");
    type_in(&mut state, "F");
    state.take_in(sample(&[0, 1, 2]));
    assert_eq!(selected(&state), Some(1));
    press(&mut state, &[KeyCode::Home]);
    state.take_in(sample(&[-1, 0, 1]));
    assert_eq!(selected(&state), Some(-1));
    // What is done with a process is about the process.
    type_in(&mut state, "k");
    press(&mut state, &[KeyCode::Esc]);
    state.take_in(sample(&[-2, -1]));
    assert_eq!(selected(&state), Some(-1));
}

#[test]
fn processors_are_chosen_among_those_there_are() {
    let mut state = state(&[7, 8]);
    type_in(&mut state, "  a");
    assert_eq!(state.question(), Some(((7, 0), Question::Processors)));
    let all = || {
        let one = |number| Processor {
            number,
            is_allowed: number == 0,
        };
        Answer::Processors([0, 1, 4].map(one).into())
    };
    // An answer that comes late opens no menu.
    press(&mut state, &[KeyCode::Esc]);
    state.answer((7, 0), all());
    assert_eq!(state.mode, Mode::List);
    type_in(&mut state, "a");
    state.answer((7, 0), all());
    assert_eq!(
        type_in(&mut state, "4 \n"),
        [Action::Processors {
            processes: vec![(7, 0), (8, 0)],
            allowed: vec![0, 4],
        }]
    );
    type_in(&mut state, "a");
    state.answer((7, 0), all());
    assert_eq!(type_in(&mut state, " \n"), [], "none is left");
    assert!(matches!(state.mode, Mode::Menu(..)) && state.said.contains("choose one"));
}

#[test]
fn pages_are_about_the_selected_process() {
    let mut state = state(&[7, 8]);
    press(&mut state, &[DOWN]);
    type_in(&mut state, "e");
    let question = (8, 0);
    assert_eq!(
        state.question(),
        Some((question, Question::Page(Page::Environment)))
    );
    state.answer(
        question,
        Answer::Page(vec!["HOME=/root".to_owned(), "A=b".to_owned()]),
    );
    type_in(&mut state, "q");
    let Mode::Page(reading) = &state.mode else {
        panic!("it is closed");
    };
    assert_eq!((reading.lines.len(), reading.filter.as_str()), (2, "q"));
    assert_eq!(
        press(&mut state, &[KeyCode::Esc, KeyCode::Char('q')]),
        [Action::Quit]
    );
}

#[test]
fn keys_with_alt_and_control_are_those_of_htop() {
    let mut state = state(&[7, 8]);
    let mut press = |letter, modifiers| state.key(KeyEvent::new(KeyCode::Char(letter), modifiers));
    press('j', KeyModifiers::ALT);
    press('l', KeyModifiers::ALT);
    press('q', KeyModifiers::ALT);
    assert_eq!((selected(&state), state.shift), (Some(8), SHIFT));
    state.key(KeyEvent::new(KeyCode::Char('a'), KeyModifiers::CONTROL));
    assert_eq!(state.shift, 0);
    state.drawn.command_cells = 4;
    type_in(&mut state, "$");
    assert_eq!(state.shift, "burn8 -x".len() - 4);
}

#[test]
fn ended_processes_are_shown_for_as_long_as_the_user_wants() {
    let mut state = state(&[7, 8]);
    state.settings.changes = 2;
    state.take_in(sample(&[8]));
    assert_eq!(shown(&state), [7, 8]);
    press(&mut state, &[KeyCode::Home]);
    type_in(&mut state, "k");
    assert_eq!(state.said, "process 7 has ended");
    state.take_in(sample(&[8]));
    assert_eq!(shown(&state), [7, 8]);
    state.take_in(sample(&[8]));
    assert_eq!(shown(&state), [8]);
}
