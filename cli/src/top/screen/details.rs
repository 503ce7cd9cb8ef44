//! Details of the selected process: why it stays, where it was, which calls it has forwarded.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, Widget, Wrap};

use crate::processes::{paragraph, time, verdict};
use crate::top::schemes::Look;
use crate::top::state::State;

pub(super) fn draw(buffer: &mut Buffer, area: Rect, state: &State, look: Look) {
    if area.is_empty() {
        return;
    }
    let block = Block::new()
        .borders(Borders::TOP)
        .title("Details (Enter closes)");
    let text = Paragraph::new(lines(state, look)).wrap(Wrap { trim: false });
    text.block(block.border_style(look.faint()))
        .render(area, buffer);
}

fn lines(state: &State, look: Look) -> Vec<Line<'static>> {
    let Some(entry) = state.entry() else {
        return vec![Line::from("No process is selected.")];
    };
    let process = &entry.row.process;
    let shown = node::api::job::shown;
    if entry.is_guest {
        let why = process.why.clone().unwrap_or_default();
        let text = format!(
            "Process {} is a guest: {why}. It is moved from there.",
            process.pid
        );
        return vec![
            Line::from(shown(&text)),
            Line::from(shown(&process.command)),
        ];
    }
    let mut about = paragraph(&entry.row);
    let known = state.details.as_ref().filter(|(id, _)| *id == entry.id());
    let Some((_, details)) = known else {
        return vec![Line::from(shown(&about))];
    };
    let description = &details.description;
    if let Some(decision) = details
        .description
        .decision
        .as_ref()
        .filter(|_| !process.moving && process.why.is_none())
    {
        about.extend(verdict(decision).map(|sentence| format!(" {sentence}")));
    }
    let title = |text: &str| {
        let style = look.colour(Color::Green).add_modifier(Modifier::BOLD);
        Span::styled(format!("{text:8}"), style)
    };
    let mut nodes = vec![title("Nodes")];
    for stay in &description.stays {
        let text = format!("{} {} → ", shown(&stay.host), time(stay.seconds));
        nodes.push(Span::raw(text));
    }
    nodes.push(Span::raw(format!(
        "{} {}",
        shown(&process.host),
        time(process.stay)
    )));
    let mut calls = vec![title("Calls")];
    match description.calls.is_empty() {
        true => calls.push(Span::raw("none forwarded from here")),
        false => {
            let all: u64 = description.calls.iter().map(|(_, count)| count).sum();
            calls.push(Span::raw(format!("{all} forwarded:")));
        }
    }
    for (name, count) in &description.calls {
        calls.push(Span::styled(
            format!(" {}", shown(name)),
            look.colour(Color::Cyan),
        ));
        calls.push(Span::raw(format!(" {count}")));
    }
    let mut files = vec![title("Files")];
    for (number, name) in &details.files {
        files.push(Span::styled(format!("{number} "), look.colour(Color::Cyan)));
        files.push(Span::raw(format!("{}  ", shown(name))));
    }
    vec![
        Line::from(shown(&about)),
        Line::from(nodes),
        Line::from(calls),
        Line::from(files),
    ]
}
