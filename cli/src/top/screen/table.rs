//! The table of processes. Only lines that are seen are made.

use daemon::processes::sample::{Entry, News};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Span;

use crate::top::columns::{Spec, fitting};
use crate::top::schemes::Look;
use crate::top::state::{Drawn, State, Target};

pub(super) fn draw(buffer: &mut Buffer, area: Rect, state: &State, look: Look, drawn: &mut Drawn) {
    if area.is_empty() {
        return;
    }
    let [head, body] = {
        let lines = u16::from(area.height > 1);
        [
            Rect {
                height: lines,
                ..area
            },
            Rect {
                y: area.y + lines,
                height: area.height - lines,
                ..area
            },
        ]
    };
    let page = usize::from(body.height);
    let place = state.place();
    drawn.page = page;
    drawn.offset = offset(state.drawn.offset, place, page, state.lines.len());
    if state.lines.is_empty() {
        let text = match (state.has_sample, state.sample.entries.is_empty()) {
            (false, _) => "Looking …",
            (true, true) => "There are no processes of jobs.",
            (true, false) => "No process is like that (Esc shows all).",
        };
        buffer.set_stringn(area.x, area.y, text, area.width.into(), look.faint());
        return;
    }
    let shown = state.lines.iter().enumerate().skip(drawn.offset).take(page);
    let shown: Vec<_> = shown
        .map(|(place, line)| (place, line, state.at(line)))
        .collect();
    // A pid needs the same room wherever the table is scrolled to.
    let pids = state
        .sample
        .entries
        .iter()
        .map(|entry| entry.row.process.pid);
    let pid_cells = pids.max().unwrap_or(0).to_string().len();
    let widest = |column: &Spec| match column.name {
        "pid" => pid_cells as u16,
        "command" => 0,
        _ => {
            let texts = shown.iter().map(|(_, _, entry)| column.text(entry));
            texts.map(|text| cells(&text)).max().unwrap_or(0)
        }
    };
    let columns = fitting(area.width, &state.settings, widest);
    draw_head(buffer, head, &columns, state, look, drawn);
    for (y, (at, line, entry)) in (body.y..).zip(&shown) {
        let own = Rect::new(body.x, y, body.width, 1);
        drawn.targets.push((own, Target::Line(*at)));
        let mut x = body.x;
        for (column, cells) in &columns {
            let text = column.text(entry);
            let style = style(column.name, entry, look);
            if column.name == "command" {
                let fold = if line.is_folded { "+ " } else { "" };
                let branches = format!("{}{fold}", line.branches());
                let left = own.right().saturating_sub(x);
                let (next, _) = buffer.set_stringn(x, y, branches, left.into(), look.faint());
                let left = own.right().saturating_sub(next);
                let room = Rect {
                    x: next,
                    width: left,
                    ..own
                };
                let process = &entry.row.process;
                let name = Some(&process.name).filter(|_| state.settings.names);
                let name = process
                    .title
                    .as_ref()
                    .or(name)
                    .map(|name| node::api::job::shown(name));
                draw_command(buffer, room, (name.as_deref(), &text), state, look);
                if Some(*at) == place {
                    drawn.command_cells = left;
                }
                break;
            }
            draw_cell(
                buffer,
                Rect {
                    x,
                    width: *cells,
                    ..own
                },
                &text,
                column.is_number(),
                style,
            );
            x += cells + 1;
        }
        if let Some(colour) = news(entry, state) {
            buffer.set_style(own, look.colour(colour));
        }
        let is_tagged = state.tagged.contains(&entry.id());
        if Some(*at) == place {
            buffer.set_style(
                own,
                look.on(if is_tagged {
                    Color::Yellow
                } else {
                    Color::Cyan
                }),
            );
        } else if is_tagged {
            buffer.set_style(own, look.colour(Color::Yellow).add_modifier(Modifier::BOLD));
        }
    }
}

/// First line that is shown: the selected one is seen, and the table moves no more than needed.
fn offset(before: usize, place: Option<usize>, page: usize, count: usize) -> usize {
    let most = count.saturating_sub(page);
    let place = place.unwrap_or(0);
    before
        .min(most)
        .min(place)
        .max((place + 1).saturating_sub(page))
}

fn draw_head(
    buffer: &mut Buffer,
    area: Rect,
    columns: &[(&'static Spec, u16)],
    state: &State,
    look: Look,
    drawn: &mut Drawn,
) {
    if area.is_empty() {
        return;
    }
    buffer.set_style(area, look.on(Color::Green));
    let mut x = area.x;
    for (column, cells) in columns {
        let is_sorted = column.name == state.settings.sort;
        let mark = match (is_sorted, state.settings.is_inverted) {
            (false, _) => "",
            (true, false) => "▽",
            (true, true) => "△",
        };
        let place = Rect {
            x,
            width: *cells,
            ..area
        }
        .intersection(area);
        let style = if is_sorted {
            look.on(Color::Cyan)
        } else {
            look.on(Color::Green)
        };
        let title = format!("{}{mark}", column.title());
        draw_cell(buffer, place, &title, column.is_number(), style);
        drawn.targets.push((place, Target::Column(column.name)));
        x += cells + 1;
    }
}

/// Writes a text into a cell; the end of one that is cut is marked.
fn draw_cell(buffer: &mut Buffer, area: Rect, text: &str, is_number: bool, style: Style) {
    let area = area.intersection(buffer.area);
    if area.is_empty() {
        return;
    }
    let length = cells(text);
    if length > area.width {
        let left = usize::from(area.width - 1);
        let (x, _) = buffer.set_stringn(area.x, area.y, text, left, style);
        buffer.set_stringn(x, area.y, "…", 1, style);
        return;
    }
    let indent = if is_number { area.width - length } else { 0 };
    buffer.set_stringn(area.x + indent, area.y, text, length.into(), style);
}

/// Cells that a text takes; some letters take two.
fn cells(text: &str) -> u16 {
    Span::raw(text).width().try_into().unwrap_or(u16::MAX)
}

/// The colour of a line whose process is new, has moved or has ended, for as long as the user wants.
fn news(entry: &Entry, state: &State) -> Option<Color> {
    let (news, since) = entry.news?;
    let colour = match news {
        News::Begun => Color::Green,
        News::Moved => Color::Blue,
        News::Ended => Color::Red,
    };
    (since < state.settings.changes.into()).then_some(colour)
}

/// The program's name stands out from its path and arguments. Before it is a compiler's title, or the name that the
/// process has itself if that is another one.
fn draw_command(
    buffer: &mut Buffer,
    area: Rect,
    (name, text): (Option<&str>, &str),
    state: &State,
    look: Look,
) {
    let program = text.split(' ').next().unwrap_or_default();
    let name_from = program.rfind('/').map_or(0, |at| at + 1);
    let is_other = |name: &&str| !name.is_empty() && !program[name_from..].starts_with(*name);
    let name = name.filter(is_other).map(|name| format!("{name}│"));
    let parts = [
        (
            name.as_deref().unwrap_or_default(),
            look.colour(Color::Yellow),
        ),
        (
            if state.settings.paths {
                &text[..name_from]
            } else {
                ""
            },
            Style::new(),
        ),
        (
            &text[name_from..program.len()],
            look.colour(Color::Cyan).add_modifier(Modifier::BOLD),
        ),
        (&text[program.len()..], Style::new()),
    ];
    let (mut x, mut hidden) = (area.x, state.shift);
    for (part, style) in parts {
        let letters = part.chars().count();
        let seen: String = part.chars().skip(hidden).collect();
        hidden = hidden.saturating_sub(letters);
        let left = area.right().saturating_sub(x);
        (x, _) = buffer.set_stringn(x, area.y, seen, left.into(), style);
    }
}

fn style(column: &str, entry: &Entry, look: Look) -> Style {
    let process = &entry.row.process;
    match column {
        "migr" if process.moving => look.colour(Color::Yellow),
        "migr" if entry.is_guest => look.colour(Color::Magenta),
        "migr" if process.node != node::api::job::HOME_NODE => look.colour(Color::Blue),
        "why" | "home" | "nmigs" => look.faint(),
        "cpu" if entry.row.percent_cpu >= 50.0 => look.colour(Color::Red),
        "state" if process.state == Some('R') => look.colour(Color::Green),
        _ => Style::new(),
    }
}
