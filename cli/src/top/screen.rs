//! The drawing of the screen: nodes, processes, details of one of them, and a bar with keys; menus and
//! the help are drawn over it. It returns what is where, for the mouse.

mod ascii;
mod details;
mod nodes;
mod page;
mod popup;
mod table;

use daemon::processes::sample::{Entry, Node};
use ratatui::Frame;
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Widget, Wrap};

use super::keys::BAR;
use super::schemes::Look;
use super::state::{Drawn, Mode, State, Target};
use crate::processes::size;

/// Lines of a screen from which details of a process are shown beside the others.
const TALL: u16 = 24;
/// Most lines of a message.
const SAID_LINES: usize = 3;

/// Draws everything.
pub(super) fn draw(frame: &mut Frame<'_>, state: &State) -> Drawn {
    let area = frame.area();
    let buffer = frame.buffer_mut();
    let look = Look::of(&state.settings.scheme, state.settings.colour);
    let mut drawn = Drawn::default();
    if area.is_empty() {
        return drawn;
    }
    let said = said(state);
    let has_said = !said.is_empty();
    let message_style = look.colour(Color::Yellow).add_modifier(Modifier::BOLD);
    let said = Paragraph::new(said)
        .style(message_style)
        .wrap(Wrap { trim: true });
    let said_lines = match has_said {
        true => said.line_count(area.width).min(SAID_LINES) as u16,
        false => 0,
    };
    let summary_lines = u16::from(area.height >= 16);
    let has_sums = area.height >= TALL && state.sample.nodes.len() > 1;
    let node_lines = nodes::height(state, area);
    let details_lines = match state.settings.details {
        true if area.height >= TALL => (area.height / 3).min(14),
        _ => 0,
    };
    let [nodes, sums, summary, main, details, message, bar] = Layout::vertical([
        Constraint::Length(node_lines),
        Constraint::Length(u16::from(has_sums)),
        Constraint::Length(summary_lines),
        Constraint::Min(1),
        Constraint::Length(details_lines),
        Constraint::Length(said_lines),
        Constraint::Length(1),
    ])
    .areas(area);
    nodes::draw(buffer, nodes, state, look, &mut drawn);
    Line::styled(sums_of(&state.sample.nodes), look.faint()).render(sums, buffer);
    Line::styled(tasks(state), look.faint()).render(summary, buffer);
    match &state.mode {
        Mode::Page(reading) => {
            page::draw(buffer, main.union(details), reading, look, &mut drawn);
        }
        _ if state.settings.details && details_lines == 0 => {
            details::draw(buffer, main, state, look);
        }
        _ => {
            table::draw(buffer, main, state, look, &mut drawn);
            details::draw(buffer, details, state, look);
        }
    }
    said.render(message, buffer);
    draw_bar(buffer, bar, state, look, &mut drawn);
    match &state.mode {
        Mode::Menu(menu, _) => popup::menu(buffer, area, menu, look, &mut drawn),
        Mode::Help(from) => popup::help(buffer, area, *from, look),
        _ => {}
    }
    if !state.settings.unicode {
        ascii::reduce(buffer);
    }
    drawn
}

/// The latest message, else what is wrong.
fn said(state: &State) -> String {
    let failure = state.sample.failure.as_deref();
    match state.said.is_empty() {
        true => failure.unwrap_or_default().to_owned(),
        false => node::api::job::shown(&state.said),
    }
}

/// What all nodes have together that are up, and how much of it is used.
fn sums_of(nodes: &[Node]) -> String {
    let up = || {
        nodes
            .iter()
            .filter(|node| node.is_known && node.state != "silent")
    };
    let (wanted, cores) = up().fold((0.0, 0.0), |(wanted, cores), node| {
        (wanted + node.runnable, cores + node.cores)
    });
    let (used, memory) = up().fold((0, 0), |(used, memory): (u64, u64), node| {
        (
            used.saturating_add(node.memory_used),
            memory.saturating_add(node.memory),
        )
    });
    format!(
        "nodes: {} of {} up, {wanted:.1} of {cores} cores wanted, {} of {} memory used",
        up().count(),
        nodes.len(),
        size(used),
        size(memory)
    )
}

/// How many processes there are, and which are shown.
fn tasks(state: &State) -> String {
    let entries = state.sample.entries.iter();
    let entries: Vec<&Entry> = entries.filter(|entry| !entry.has_ended()).collect();
    let guests = entries.iter().filter(|entry| entry.is_guest).count();
    let is_away = |entry: &&&Entry| entry.row.process.node != node::api::job::HOME_NODE;
    let away = entries.iter().filter(is_away).count();
    let own = entries.len() - guests;
    let runs = |entry: &&&Entry| entry.row.process.state == Some('R');
    let running = entries.iter().filter(runs).count();
    let mut text = format!(
        "processes: {own}, elsewhere: {away}, guests of other nodes: {guests}, running: {running}"
    );
    let filter = &state.filter;
    let parts = [
        ("of ", filter.user.as_deref()),
        ("on node ", filter.host.as_deref()),
        (
            "with ",
            Some(filter.text.as_str()).filter(|text| !text.is_empty()),
        ),
    ];
    for (word, value) in parts {
        if let Some(value) = value {
            text.push_str(&format!("; only {word}{value}"));
        }
    }
    if state.is_paused {
        text.push_str("; held (Z)");
    }
    text
}

/// Keys, or what is being typed.
fn draw_bar(buffer: &mut Buffer, area: Rect, state: &State, look: Look, drawn: &mut Drawn) {
    if area.is_empty() {
        return;
    }
    let typed = match &state.mode {
        Mode::Search(text, _) => Some(("Search", text, "F3 next  Enter done")),
        Mode::Pid(digits) => Some(("Process", digits, "")),
        Mode::Filter => Some(("Filter", &state.filter.text, "Enter done  Esc all")),
        Mode::Page(reading) => Some(("Filter", &reading.filter, "Esc closes")),
        _ => None,
    };
    if let Some((what, text, keys)) = typed {
        // The end of a long text is where the user types.
        let room = usize::from(area.width).saturating_sub(what.len() + 4);
        let hidden = text.chars().count().saturating_sub(room);
        let end: String = text.chars().skip(hidden).collect();
        buffer.set_style(area, look.on(Color::Cyan));
        let (x, _) = buffer.set_stringn(
            area.x,
            area.y,
            format!("{what}: {end}_  "),
            area.width.into(),
            look.on(Color::Cyan),
        );
        let left = area.right().saturating_sub(x);
        buffer.set_stringn(x, area.y, keys, left.into(), look.on(Color::Cyan));
        return;
    }
    let cells = |(key, label, ..): &(&str, &str, _, u8)| (key.len() + label.len() + 1) as u16;
    let mut shown: Vec<_> = BAR.iter().collect();
    while shown.iter().map(|item| cells(item)).sum::<u16>() > area.width && shown.len() > 1 {
        let least = (0..shown.len()).max_by_key(|at| shown[*at].3);
        shown.remove(least.unwrap_or(0));
    }
    let mut x = area.x;
    for item in shown {
        let (key, label, command, _) = item;
        let place = Rect::new(x, area.y, cells(item), 1).intersection(area);
        drawn.targets.push((place, Target::Command(*command)));
        let left = |x: u16| usize::from(area.right().saturating_sub(x));
        (x, _) = buffer.set_stringn(x, area.y, key, left(x), Style::new());
        (x, _) = buffer.set_stringn(
            x,
            area.y,
            format!("{label} "),
            left(x),
            look.on(Color::Cyan),
        );
    }
}

#[cfg(test)]
mod tests;
