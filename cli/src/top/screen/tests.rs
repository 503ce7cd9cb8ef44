#![allow(clippy::unwrap_used, reason = "a test ends at the first failure")]

use std::time::Instant;

use daemon::processes::sample::{Entry, News, Node, Sample};
use node::api::job::{Description, Stay};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{KeyCode, KeyEvent};

use super::*;
use crate::processes::tests::row;
use crate::top::schemes::SCHEMES;
use crate::top::settings::Settings;
use crate::top::state::{Answer, Details};

/// The lines of a terminal of this size.
fn shown(state: &mut State, width: u16, height: u16) -> Vec<String> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    let mut drawn = Drawn::default();
    terminal.draw(|frame| drawn = draw(frame, state)).unwrap();
    state.drawn = drawn;
    let buffer = terminal.backend().buffer();
    let line = |y: u16| -> String {
        let cells = (0..width).map(|x| buffer[(x, y)].symbol());
        cells.collect::<String>().trim_end().to_owned()
    };
    (0..height).map(line).collect()
}

fn nodes(count: usize) -> Vec<Node> {
    let node = |number: usize| Node {
        name: format!("n{number}"),
        state: if number == 2 { "silent" } else { "up" },
        cores: 4.0,
        runnable: number as f64 % 6.0,
        runnable_own: 0.5,
        memory: 8 << 30,
        memory_used: 1 << 30,
        is_known: true,
        link: None,
        ..Node::default()
    };
    (1..=count).map(node).collect()
}

fn own(pid: i32, node: u32, parent: i32) -> Entry {
    let mut row = row(pid, node, None);
    row.process.parent = parent;
    row.process.command = format!("/usr/bin/burn{pid} --all \u{1b}[2J");
    Entry::new(row, false)
}

fn state(entries: Vec<Entry>, count: usize) -> State {
    let settings = Settings {
        sort: "pid".to_owned(),
        ..Settings::default()
    };
    let mut state = State::new(settings);
    state.take_in(Sample {
        nodes: nodes(count),
        entries,
        failure: None,
        passed: 1.0,
    });
    state
}

fn press(state: &mut State, text: &str) {
    text.chars()
        .for_each(|letter| drop(state.key(KeyEvent::from(KeyCode::Char(letter)))));
}

#[test]
fn nodes_and_processes_are_shown() {
    let mut guest = own(4_194_304, 1, 0);
    guest.is_guest = true;
    guest.row.home = "beta".to_owned();
    let mut state = state(vec![own(7, 3, 0), own(4711, 1, 7), guest], 2);
    let lines = shown(&mut state, 100, 20);
    let expected = [
        "n1 [|||||||||                       1.0/4][|||||                       1.0G/8.0G]                  ▂",
        "n2 silent",
        "processes: 2, elsewhere: 1, guests of other nodes: 1, running: 0",
        "   PID▽ USER  HOME  MIGR   NMIGS  NI  THR S   %CPU  RSS  FWD/S    TIME WHY  COMMAND",
        "      7 ann   1     >3         0   0    0 ?   99.9 1.5M     12 0:01:01 -    /usr/bin/burn7 --all ?[2",
        "   4711 ann   1     -          0   0    0 ?   99.9 1.5M     12 0:01:01 -    /usr/bin/burn4711 --all",
        "4194304 ann   beta  <beta      0   0    0 ?   99.9 1.5M     12 0:01:01 -    /usr/bin/burn4194304 --a",
    ];
    for (line, expected) in lines.iter().zip(expected) {
        assert_eq!(line.trim_start(), expected.trim_start());
    }
}

#[test]
fn a_fast_link_is_shown_whole_or_not_at_all() {
    const LINK: &str = "0.08ms 14746/21797M";
    let mut state = state(Vec::new(), 1);
    state.sample.nodes[0].link = Some(LINK.to_owned());
    assert!(shown(&mut state, 100, 12)[0].contains(LINK));
    for width in 40..100 {
        let line = &shown(&mut state, width, 12)[0];
        assert_eq!(line.contains("ms"), line.contains(LINK), "{line}");
    }
}

#[test]
fn a_small_terminal_shows_the_most_important() {
    let mut state = state(vec![own(4_194_304, 3, 0), own(4711, 1, 0)], 3);
    let lines = shown(&mut state, 40, 12);
    assert!(lines[3].trim_start().starts_with("PID"), "{lines:#?}");
    assert!(lines[4].starts_with("   4711 "), "{lines:#?}");
    assert!(
        lines[5].starts_with("4194304 >3"),
        "a pid is whole: {lines:#?}"
    );
    assert!(
        lines[11].starts_with("F1Help") && lines[11].contains("F10Quit"),
        "{lines:#?}"
    );
}

#[test]
fn the_selection_is_visible_at_any_size() {
    let entries = (0..500).map(|pid| own(1000 + pid, 1, 0)).collect();
    let mut state = state(entries, 100);
    state.sample.failure = Some("one does not answer".to_owned());
    state.key(KeyEvent::from(KeyCode::End));
    let lines = shown(&mut state, 100, 40);
    assert!(lines[9].ends_with("+90 (Tab)"), "{lines:#?}");
    assert!(lines[37].contains("1499"), "{lines:#?}");
    assert!(lines[38].starts_with("one does not answer"), "{lines:#?}");
    let sizes = [
        (0, 0),
        (1, 1),
        (3, 200),
        (300, 2),
        (10, 5),
        (40, 12),
        (300, 100),
        (17, 7),
    ];
    for keys in ["", "G", "?", "/x", "\\", "iS", "t"] {
        press(&mut state, keys);
        for (width, height) in sizes {
            shown(&mut state, width, height);
        }
        state.mode = Mode::List;
    }
    state.key(KeyEvent::from(KeyCode::Tab));
    state.key(KeyEvent::from(KeyCode::End));
    let lines = shown(&mut state, 100, 40);
    assert!(
        lines[..20].iter().any(|line| line.starts_with("n100 ")),
        "{lines:#?}"
    );
}

#[test]
fn menus_say_what_will_happen() {
    let mut state = state(vec![own(7, 1, 0)], 3);
    press(&mut state, "G");
    let all = shown(&mut state, 80, 24).join("\n");
    for expected in [
        "Move process 7 (burn7) to",
        "│ home",
        "best: where",
        "n1  1.0 of 4 cores, 7.0G free",
        "n2  silent",
    ] {
        assert!(all.contains(expected), "{expected}:\n{all}");
    }
    press(&mut state, "n3");
    assert!(shown(&mut state, 40, 12).join("\n").contains("n3_"));
    state.mode = Mode::List;
    press(&mut state, "/bu");
    assert!(shown(&mut state, 80, 24)[23].starts_with("Search: bu_"));
    state.mode = Mode::List;
    press(&mut state, "h");
    let all = shown(&mut state, 80, 40).join("\n");
    assert!(
        all.contains("F9 k") && all.contains("send a signal"),
        "{all}"
    );
}

#[test]
fn what_all_nodes_have_is_summed_up() {
    let mut state = state(vec![own(7, 1, 0)], 3);
    let lines = shown(&mut state, 100, 24);
    // The second is silent.
    let expected = "nodes: 2 of 3 up, 4.0 of 8 cores wanted, 2.0G of 16.0G memory used";
    assert!(lines.iter().any(|line| line == expected), "{lines:#?}");
    press(&mut state, "p");
    let lines = shown(&mut state, 100, 24).join("\n");
    assert!(
        lines.contains(" burn7 --all") && !lines.contains("/usr/bin"),
        "{lines}"
    );
}

#[test]
fn a_message_is_shown_to_its_end() {
    let mut state = state(vec![own(7, 1, 0)], 1);
    // With words kept whole it needs three lines; its letters would fill two.
    state.say(
        "process-with-a-long-name cannot-be-moved-anywhere because-it-waits-for-ever".to_owned(),
    );
    let lines = shown(&mut state, 40, 20);
    assert_eq!(lines[18], "because-it-waits-for-ever", "{lines:#?}");
}

#[test]
fn wide_letters_are_cut_where_the_column_ends() {
    let mut wide = own(7, 1, 0);
    wide.row.user = "漢".repeat(30);
    let mut state = state(vec![wide], 0);
    let lines = shown(&mut state, 200, 20);
    let seen = lines[2].matches('漢').count();
    assert!(seen == 4 && lines[2].contains('…'), "{lines:#?}");
    assert!(lines[2].contains("/usr/bin/burn7"), "{lines:#?}");
}

#[test]
fn a_process_is_described() {
    let mut state = state(vec![own(7, 3, 0)], 1);
    press(&mut state, "i");
    let description = Description {
        calls: vec![("read".to_owned(), 12), ("write".to_owned(), 3)],
        stays: vec![Stay {
            host: "1".to_owned(),
            seconds: 65.0,
        }],
        decision: Some("stays, because it waits".to_owned()),
    };
    let details = Details {
        description,
        files: vec![(0, "/dev/null".to_owned()), (7, "pipe:[1]".to_owned())],
    };
    let (id, _) = state.question().unwrap();
    state.answer(id, Answer::Details(details));
    for (width, height) in [(100, 30), (60, 14)] {
        let all = shown(&mut state, width, height).join(" ");
        for expected in [
            "Process 7",
            "Balancer: it stays",
            "1 0:01:05 → 3 1:02:03",
            "15 forwarded: read 12 write 3",
            "0 /dev/null 7 pipe:[1]",
        ] {
            let words: Vec<&str> = all.split_whitespace().collect();
            assert!(words.join(" ").contains(expected), "{expected}: {all}");
        }
    }
}

#[test]
fn a_page_takes_the_place_of_the_table() {
    let mut state = state(vec![own(7, 3, 0)], 1);
    press(&mut state, "e");
    let (id, _) = state.question().unwrap();
    let mut lines: Vec<String> = (0..100)
        .map(|number| format!("V{number}=\u{1b}x"))
        .collect();
    lines.push(format!("LONG={}END", "a ".repeat(60)));
    state.answer(id, Answer::Page(lines));
    for (width, height) in [(40, 12), (100, 30), (300, 100)] {
        state.key(KeyEvent::from(KeyCode::Home));
        let lines = shown(&mut state, width, height);
        let text = lines.join("\n");
        assert!(
            text.contains("Environment of process 7") && text.contains("V0=?x"),
            "{text}"
        );
        assert!(!text.contains("burn7"), "{text}");
        state.key(KeyEvent::from(KeyCode::End));
        let lines = shown(&mut state, width, height);
        assert!(
            lines[usize::from(height) - 2].ends_with("END"),
            "{lines:#?}"
        );
    }
    press(&mut state, "v42");
    let lines = shown(&mut state, 100, 30);
    let seen = lines.iter().filter(|line| line.starts_with('V')).count();
    assert!(
        seen == 1 && lines[29].starts_with("Filter: v42_"),
        "{lines:#?}"
    );
    press(&mut state, "x");
    assert!(shown(&mut state, 100, 30).contains(&"none".to_owned()));
    state.key(KeyEvent::from(KeyCode::Esc));
    assert!(shown(&mut state, 100, 30).join("\n").contains("burn7"));
}

#[test]
fn a_compiler_is_shown_by_its_name_and_file() {
    let mut entry = own(7, 3, 1);
    entry.row.process.command = "/usr/lib/gcc/x86_64-linux-gnu/12/cc1plus -quiet".to_owned();
    entry.row.process.title = Some("cc1plus db.cc".to_owned());
    let all = shown(&mut state(vec![entry], 1), 80, 20).join("\n");
    assert!(all.contains(" cc1plus db.cc│"), "{all}");
}

#[test]
fn names_and_columns_of_the_user_are_shown() {
    let mut entry = own(7, 3, 4711);
    entry.row.process.name = "worker".to_owned();
    entry.read = Some(3 << 20);
    let mut state = state(vec![entry, own(8, 1, 0)], 1);
    press(&mut state, "m");
    for column in ["parent", "read", "written"] {
        let shown = &mut state.settings.shown;
        shown.push(column.to_owned());
    }
    let all = shown(&mut state, 200, 20).join("\n");
    for expected in [
        " PPID  READ/S  WRITE/S COMMAND",
        " 4711    3.0M        - worker│/usr/bin/burn7",
    ] {
        assert!(all.contains(expected), "{expected}:\n{all}");
    }
    assert!(
        all.contains(" /usr/bin/burn8"),
        "it has no other name:\n{all}"
    );
}

#[test]
fn a_terminal_without_unicode_gets_ascii() {
    let mut state = state(vec![own(7, 3, 0), own(8, 3, 7), own(9, 3, 7)], 3);
    state.settings.unicode = false;
    state.settings.sort = "cpu".to_owned();
    state.sample.entries[0].row.process.command = "漢 ä".to_owned();
    for keys in ["t", "i", "G"] {
        press(&mut state, keys);
        let all = shown(&mut state, 120, 40).join("\n");
        assert!(
            all.is_ascii() && (keys != "t" || all.contains("+- /usr")),
            "{all}"
        );
    }
}

#[test]
fn each_scheme_has_colours_that_differ() {
    let mut state = state(vec![own(7, 3, 0)], 3);
    let mut seen = Vec::new();
    for scheme in SCHEMES {
        state.settings.scheme = scheme.name.to_owned();
        let mut terminal = Terminal::new(TestBackend::new(100, 40)).unwrap();
        terminal.draw(|frame| drop(draw(frame, &state))).unwrap();
        let cells = terminal.backend().buffer().content.iter();
        let mut colours: Vec<String> = cells.map(|cell| format!("{:?}", cell.fg)).collect();
        colours.sort();
        colours.dedup();
        assert!(
            colours.len() >= 5 && !seen.contains(&colours),
            "{}: {colours:?}",
            scheme.name
        );
        seen.push(colours);
    }
}

#[test]
fn what_has_changed_stands_out() {
    let mut state = state(vec![own(7, 3, 0), own(8, 1, 0)], 1);
    state.settings.changes = 5;
    state.settings.nodes = false;
    state.sample.entries[1].news = Some((News::Moved, 1.0));
    let colour_of = |state: &State| {
        let mut terminal = Terminal::new(TestBackend::new(100, 10)).unwrap();
        terminal.draw(|frame| drop(draw(frame, state))).unwrap();
        let cells = &terminal.backend().buffer().content;
        let pid = cells.iter().position(|cell| cell.symbol() == "8").unwrap();
        cells[pid].fg
    };
    assert_eq!(colour_of(&state), Color::Blue);
    state.sample.entries[1].news = Some((News::Moved, 6.0));
    assert_eq!(colour_of(&state), Color::Reset);
}

#[test]
fn without_colours_nothing_is_coloured() {
    let mut state = state(vec![own(7, 3, 0), own(8, 1, 0)], 3);
    state.settings.colour = false;
    press(&mut state, " iG");
    let mut terminal = Terminal::new(TestBackend::new(100, 40)).unwrap();
    terminal.draw(|frame| drop(draw(frame, &state))).unwrap();
    let cells = &terminal.backend().buffer().content;
    let plain = Color::Reset;
    assert!(
        cells
            .iter()
            .all(|cell| (cell.fg, cell.bg) == (plain, plain))
    );
}

/// Prints how long a frame takes. Run it in a release build:
/// `cargo test --release -p homenode-cli --lib -- --nocapture frame`.
#[test]
fn a_frame_with_10000_processes_on_500_nodes() {
    let sample = || {
        let entry = |pid: i32| own(pid, pid as u32 % 500 + 1, pid / 8);
        let mut entries: Vec<Entry> = (1..=10_000).map(entry).collect();
        for (at, entry) in entries.iter_mut().enumerate() {
            entry.row.percent_cpu = (at * 7919 % 1000) as f64 / 10.0;
        }
        Sample {
            nodes: nodes(500),
            entries,
            failure: None,
            passed: 1.0,
        }
    };
    let mut state = state(Vec::new(), 500);
    let mut terminal = Terminal::new(TestBackend::new(300, 100)).unwrap();
    for (sort, tree, filter) in [
        ("cpu", false, ""),
        ("command", false, ""),
        ("user", true, ""),
        ("cpu", true, "burn1"),
    ] {
        state.settings.sort = sort.to_owned();
        state.settings.tree = tree;
        state.filter.text = filter.to_owned();
        let (mut samples, mut frames) = (Vec::new(), Vec::new());
        for _ in 0..50 {
            let next = sample();
            let began = Instant::now();
            state.take_in(next);
            samples.push(began.elapsed());
            let began = Instant::now();
            terminal
                .draw(|frame| state.drawn = draw(frame, &state))
                .unwrap();
            frames.push(began.elapsed());
        }
        let worst = |times: &[std::time::Duration]| times.iter().max().copied().unwrap();
        println!(
            "by {sort}, tree {tree}, filter {filter:?}: sample {:?}, frame {:?} at worst",
            worst(&samples),
            worst(&frames)
        );
    }
}
