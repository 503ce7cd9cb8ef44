//! `mostop`: nodes and processes of jobs on a terminal, refreshed, and what the user does with them.
//!
//! | file | concept |
//! |---|---|
//! | `state.rs`, `rows.rs`, `columns.rs` | everything that the screen shows; the lines and columns of the table |
//! | `keys.rs`, `input.rs`, `menu.rs` | the table of keys; what keys and the mouse change |
//! | `pages.rs` | command line, environment, files, locks and calls of one process |
//! | `settings.rs` | what is remembered |
//! | `screen.rs`, `schemes.rs` | the drawing; its colours |
//! | `act.rs` | moves, signals, nice values, processors |
//!
//! One thread samples, since jobs may be slow to answer; one moves processes, one after the other; one
//! sends signals and the like, which no move may hold up; one finds out what is shown of the selected
//! process; one waits for signals. The one that has the terminal waits for none of them.

mod act;
mod columns;
mod input;
mod keys;
mod menu;
mod pages;
mod rows;
mod schemes;
mod screen;
mod settings;
mod state;

use std::io::{IsTerminal, Write, stderr, stdin, stdout};
use std::mem::ManuallyDrop;
use std::os::fd::AsFd;
use std::panic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender, TrySendError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Parser;
use clap::builder::PossibleValuesParser;
use daemon::processes::sample::{Id, Sample, Sampler, ask_daemon};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, raise};
use node::api::daemon::Client;
use ratatui::DefaultTerminal;
use ratatui::crossterm::cursor::Show;
use ratatui::crossterm::event::{self, DisableMouseCapture, EnableMouseCapture, Event};
use ratatui::crossterm::execute;

use crate::processes::{Names, listings};
use settings::Settings;
use state::{Action, Answer, Question, State};

/// Longest time until messages of other threads are shown, in milliseconds.
const PATIENCE_MS: u8 = 100;
/// Events of the terminal that are taken before it is drawn again: a paste may have many.
const EVENTS_MAX: usize = 256;
/// Actions that wait for those before them.
const ACTIONS_MAX: usize = 16;
/// Time to give the terminal back when a signal has come.
const END_TIME: Duration = Duration::from_secs(2);

/// Shows nodes, mosexec processes and guests live, like htop.
#[derive(Debug, Default, Parser)]
#[command(name = "mostop", version, long_about = None)]
#[command(
    after_help = "Keys are those of htop; G moves a process, F1 lists all keys. Columns are those\n\
                  of mosps, but %CPU and FWD/S cover the last refresh interval."
)]
pub struct Options {
    /// Refresh interval
    #[arg(short, long, value_name = "SECONDS", default_value_t = 1.0, value_parser = seconds)]
    delay: f64,
    /// Only these processes
    #[arg(short, long = "pid", value_name = "PID", value_delimiter = ',')]
    pids: Vec<i32>,
    /// Only this user, by name or uid
    #[arg(short, long)]
    user: Option<String>,
    /// Only matching commands or users; | means or
    #[arg(short = 'F', long, value_name = "TEXT")]
    filter: Option<String>,
    /// Sort by this column
    #[arg(short, long, alias = "sort-key", value_name = "KEY", ignore_case = true, value_parser = PossibleValuesParser::new(column_names()))]
    sort: Option<String>,
    /// Allow no moves, signals or nice changes
    #[arg(long)]
    readonly: bool,
    /// Show children below their parents
    #[arg(short, long)]
    tree: bool,
    /// Use no colours (also with NO_COLOR)
    #[arg(short = 'C', long, alias = "no-colour")]
    no_color: bool,
    /// Leave the mouse to the terminal
    #[arg(short = 'M', long)]
    no_mouse: bool,
    /// Draw ASCII characters only
    #[arg(short = 'U', long)]
    no_unicode: bool,
    /// Highlight new, moved and ended processes
    #[arg(short = 'H', long, value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(..=3600))]
    highlight_changes: Option<u16>,
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds = text.parse::<f64>().ok();
    let allowed = seconds.filter(|seconds| (0.1..=3600.0).contains(seconds));
    allowed.ok_or_else(|| "a number from 0.1 to 3600".to_owned())
}

/// Names of the columns that processes can be sorted by.
fn column_names() -> impl Iterator<Item = &'static str> {
    columns::COLUMNS.iter().map(|column| column.name)
}

/// Messages of the other threads.
enum Word {
    Sample(Box<Sample>),
    Answer(Id, Box<Answer>),
    /// Result of an action, or why there is no answer.
    Done(String),
    /// A signal asks the program to end.
    End(Signal),
}

/// Ends of the channels to the other threads.
struct Threads {
    moves: SyncSender<Action>,
    others: SyncSender<Action>,
    questions: Sender<(Id, Question)>,
    /// Whether samples are to have what processes read and write.
    has_bytes: Arc<AtomicBool>,
    words: Receiver<Word>,
}

/// Shows the processes until the user quits.
///
/// # Errors
/// There is no terminal, or it is gone.
pub fn run(options: Options) -> anyhow::Result<()> {
    let is_terminal = stdin().is_terminal() && stdout().is_terminal();
    ensure!(
        is_terminal,
        "this needs a terminal; mosps shows the same once"
    );
    let file = settings::path();
    let loaded = file.as_deref().map(settings::load).transpose();
    let (saved, wrong) = match loaded {
        Ok(saved) => (saved.unwrap_or_default(), None),
        Err(error) => (Settings::default(), Some(format!("{error:#}"))),
    };
    let mut state = State::new(with(saved.clone(), &options));
    let began_with = state.settings.clone();
    state.is_read_only = options.readonly;
    state.filter.user = options.user.map(|user| match user.parse() {
        Ok(uid) => Names::default().of(uid),
        Err(_) => user,
    });
    state.filter.text = options.filter.unwrap_or_default();
    state.said = wrong.unwrap_or_default();
    // Before there are threads, so that only the one that waits for them gets any.
    let ending = ending();
    ending.thread_block().context("block signals")?;
    let threads = start_threads(Duration::from_secs_f64(options.delay), options.pids, ending)?;
    // The hook that ratatui adds gives back all but the mouse and the cursor.
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        // The panic is what is to be reported.
        let _ = execute!(stdout(), DisableMouseCapture, Show);
        report(info);
    }));
    let shown = ratatui::try_init()
        .context("take the terminal")
        // Never dropped: that panics if the terminal is gone.
        .and_then(|terminal| show(&mut ManuallyDrop::new(terminal), &mut state, &threads));
    // Also if it was not taken as a whole, or the mouse was not.
    let released = execute!(stdout(), DisableMouseCapture, Show).context("give the mouse back");
    let restored = released.and(ratatui::try_restore().context("give the terminal back"));
    if let Some(file) = file.filter(|_| state.settings != began_with)
        && let Err(error) = settings::save(&file, &changed(saved, &began_with, &state.settings))
    {
        // Fails if the terminal is gone, too.
        let _ = writeln!(stderr(), "mostop: {error:#}");
    }
    let signal = match (shown, restored) {
        (Err(error), Err(other)) => bail!("{error:#}; {other:#}"),
        (shown, restored) => restored.and(shown)?,
    };
    if let Some(signal) = signal {
        // Unblock the signal, so that its sender sees that it has ended this program.
        ending.thread_unblock().context("unblock signals")?;
        raise(signal).context("end")?;
    }
    Ok(())
}

/// The settings, as the options change them. What no option sets is as the user has left it.
fn with(mut settings: Settings, options: &Options) -> Settings {
    // https://no-color.org
    let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    settings.tree |= options.tree;
    settings.colour &= !options.no_color && !no_colour;
    settings.mouse &= !options.no_mouse;
    settings.unicode &= !options.no_unicode;
    settings.changes = options.highlight_changes.unwrap_or(settings.changes);
    if let Some(sort) = &options.sort {
        settings.sort = sort.to_ascii_lowercase();
        settings.is_inverted = false;
    }
    settings
}

/// The settings to save: what only an option has changed stays as it was.
fn changed(saved: Settings, before: &Settings, now: &Settings) -> Settings {
    let unless = |is_same: bool, saved: bool, now: bool| if is_same { saved } else { now };
    let order = |settings: &Settings| (settings.sort.clone(), settings.is_inverted);
    let is_sorted_so = order(before) == order(now);
    let (sort, is_inverted) = order(if is_sorted_so { &saved } else { now });
    Settings {
        sort,
        is_inverted,
        tree: unless(before.tree == now.tree, saved.tree, now.tree),
        colour: unless(before.colour == now.colour, saved.colour, now.colour),
        mouse: unless(before.mouse == now.mouse, saved.mouse, now.mouse),
        unicode: unless(before.unicode == now.unicode, saved.unicode, now.unicode),
        changes: match before.changes == now.changes {
            true => saved.changes,
            false => now.changes,
        },
        ..now.clone()
    }
}

/// Signals that end a program, and would leave the terminal as it is.
fn ending() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT | Signal::SIGHUP | Signal::SIGQUIT
}

fn start_threads(interval: Duration, only: Vec<i32>, ending: SigSet) -> anyhow::Result<Threads> {
    let (say, words) = mpsc::channel();
    let (moves, to_move) = mpsc::sync_channel(ACTIONS_MAX);
    let (others, to_do) = mpsc::sync_channel(ACTIONS_MAX);
    let (questions, asked) = mpsc::channel();
    let has_bytes = Arc::new(AtomicBool::new(false));
    let wanted = Arc::clone(&has_bytes);
    let (samples, moved, done) = (say.clone(), say.clone(), say.clone());
    let (answers, ended) = (say.clone(), say);
    spawn("sample", move || {
        sample_for_ever(&samples, interval, only, &wanted);
    })?;
    spawn("move", move || act_for_ever(&to_move, &moved))?;
    spawn("act", move || act_for_ever(&to_do, &done))?;
    spawn("answer", move || answer_for_ever(&asked, &answers))?;
    spawn("signals", move || {
        if let Ok(signal) = ending.wait() {
            // Fails if the main thread has ended.
            let _ = ended.send(Word::End(signal));
            thread::sleep(END_TIME);
            // The terminal does not take what is written to it.
            let _ = ending.thread_unblock();
            let _ = raise(signal);
        }
    })?;
    Ok(Threads {
        moves,
        others,
        questions,
        has_bytes,
        words,
    })
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    sys::thread::spawn(name, sys::thread::STACK_BYTES, work).context("start a thread")?;
    Ok(())
}

/// Samples until the receiver is gone.
fn sample_for_ever(
    samples: &Sender<Word>,
    interval: Duration,
    only: Vec<i32>,
    has_bytes: &AtomicBool,
) {
    let mut sampler = Sampler::of(only);
    let mut sample = || {
        let jobs = listings().unwrap_or_else(|error| (Vec::new(), vec![format!("{error:#}")]));
        let own =
            ask_daemon(None, Client::status).map(|own| (own, ask_daemon(None, Client::guests)));
        Box::new(sampler.sample(jobs, own, has_bytes.load(Ordering::Relaxed)))
    };
    while samples.send(Word::Sample(sample())).is_ok() {
        thread::sleep(interval);
    }
}

/// Acts until the sender is gone.
fn act_for_ever(actions: &Receiver<Action>, done: &Sender<Word>) {
    for action in actions {
        if done.send(Word::Done(act::carry_out(&action))).is_err() {
            return;
        }
    }
}

/// Answers questions until the sender is gone; of several that wait only the last.
fn answer_for_ever(questions: &Receiver<(Id, Question)>, answers: &Sender<Word>) {
    for first in questions {
        let (id, question) = questions.try_iter().last().unwrap_or(first);
        let word = match act::answer(id, question) {
            Ok(answer) => Word::Answer(id, Box::new(answer)),
            Err(error) => Word::Done(format!("{error:#}")),
        };
        if answers.send(word).is_err() {
            return;
        }
    }
}

/// Shows samples until the user quits, or a signal ends the program.
fn show(
    terminal: &mut DefaultTerminal,
    state: &mut State,
    threads: &Threads,
) -> anyhow::Result<Option<Signal>> {
    let mut has_mouse = false;
    let mut asked = None;
    let mut is_current = false;
    loop {
        for word in threads.words.try_iter() {
            is_current = false;
            match word {
                Word::Sample(sample) => {
                    state.take_in(*sample);
                    asked = None;
                }
                Word::Answer(id, answer) => state.answer(id, *answer),
                Word::Done(text) => state.say(text),
                Word::End(signal) => return Ok(Some(signal)),
            }
        }
        if !is_current {
            let question = state.question();
            if question != asked {
                asked = question;
                if let Some(question) = question {
                    // Fails if the thread has ended: then nothing more is known of the process.
                    let _ = threads.questions.send(question);
                }
            }
            let has_bytes = state.settings.needs_bytes();
            threads.has_bytes.store(has_bytes, Ordering::Relaxed);
            if state.settings.mouse != has_mouse {
                has_mouse = state.settings.mouse;
                match has_mouse {
                    true => execute!(stdout(), EnableMouseCapture),
                    false => execute!(stdout(), DisableMouseCapture),
                }
                .context("ask for the mouse")?;
            }
            let mut drawn = state::Drawn::default();
            let frame = terminal.draw(|frame| drawn = screen::draw(frame, state));
            frame.context("draw")?;
            state.drawn = drawn;
        }
        is_current = !await_event()?;
        match hear(state, threads)? {
            Some(Action::Quit) => return Ok(None),
            Some(Action::Redraw) => {
                terminal.clear().context("clear the terminal")?;
                is_current = false;
            }
            _ => {}
        }
    }
}

/// Waits until the user has done something, but no longer than [`PATIENCE_MS`]. Returns whether there is an event.
fn await_event() -> anyhow::Result<bool> {
    let stdin = stdin();
    let mut terminal = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
    match poll(&mut terminal, PollTimeout::from(PATIENCE_MS)) {
        // EINTR: its size has changed.
        Ok(_) | Err(Errno::EINTR) => {}
        Err(error) => return Err(error).context("read from the terminal"),
    }
    // Check it here: crossterm reads the end of a terminal again and again.
    let is_gone = terminal[0]
        .revents()
        .is_some_and(|found| found.intersects(PollFlags::POLLHUP | PollFlags::POLLERR));
    ensure!(!is_gone, "the terminal is gone");
    event::poll(Duration::ZERO).context("read from the terminal")
}

/// Takes what the user has typed and clicked so far, and has it carried out.
fn hear(state: &mut State, threads: &Threads) -> anyhow::Result<Option<Action>> {
    for _ in 0..EVENTS_MAX {
        if !event::poll(Duration::ZERO).context("read from the terminal")? {
            break;
        }
        let action = match event::read().context("read from the terminal")? {
            Event::Key(key) => state.key(key),
            Event::Mouse(mouse) => state.mouse(mouse),
            // The size has changed.
            _ => break,
        };
        match action {
            Some(Action::Quit | Action::Redraw) => return Ok(action),
            Some(action) => {
                let queue = match action {
                    Action::Move { .. } => &threads.moves,
                    _ => &threads.others,
                };
                if let Err(why) = start(action, queue) {
                    state.say(why);
                }
            }
            None => {}
        }
    }
    Ok(None)
}

/// Queues an action behind those before it.
///
/// # Errors
/// The action is not carried out, in words for the user.
fn start(action: Action, act: &SyncSender<Action>) -> Result<(), String> {
    act.try_send(action).map_err(|error| match error {
        TrySendError::Full(_) => format!("{ACTIONS_MAX} others wait: this one is left out"),
        TrySendError::Disconnected(_) => {
            "the thread that carries out actions has stopped".to_owned()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_actions_than_may_wait_are_left_out() {
        let (act, actions) = mpsc::sync_channel(ACTIONS_MAX);
        let home = |pid| Action::Move {
            pids: vec![pid],
            to: "home".to_owned(),
        };
        for pid in 0..ACTIONS_MAX as i32 {
            assert_eq!(start(home(pid), &act), Ok(()));
        }
        let said = start(home(99), &act);
        assert_eq!(said, Err("16 others wait: this one is left out".to_owned()));
        assert_eq!(actions.recv(), Ok(home(0)));
        assert_eq!(start(home(100), &act), Ok(()));
        drop(actions);
        assert!(start(home(101), &act).is_err());
    }

    #[test]
    fn options_change_the_settings_of_this_run() {
        let options = Options {
            tree: true,
            no_mouse: true,
            no_color: true,
            sort: Some("rss".to_owned()),
            ..Options::default()
        };
        let settings = with(Settings::default(), &options);
        assert!(settings.tree && !settings.mouse && !settings.colour);
        assert_eq!(settings.sort, "rss");
        let now = Settings {
            details: true,
            colour: true,
            ..settings.clone()
        };
        let saved = changed(Settings::default(), &settings, &now);
        let expected = Settings {
            details: true,
            ..Settings::default()
        };
        assert_eq!(saved, expected, "what the user has changed, and no option");
    }
}
