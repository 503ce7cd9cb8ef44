//! Nodes: for each a bar of the cores that programs want, one of memory, its link, and a graph of its load.

use daemon::processes::sample::Node;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};

use crate::processes::size;
use crate::top::schemes::Look;
use crate::top::state::{Drawn, State, Target};

/// Fewest cells of a node.
const CELLS_MIN: u16 = 56;
/// Most cells of a name.
const NAME_MAX: usize = 14;
/// Fewest cells of a link, such as `0.35ms 940/940M`.
const LINK_CELLS: u16 = 17;
/// Steps of a graph.
const STEPS: [&str; 9] = [" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// Nodes in one line.
fn in_line(width: u16, count: usize) -> usize {
    let most = usize::from((width / CELLS_MIN).max(1));
    most.min(count).max(1)
}

/// Lines for the nodes: no more than a quarter of the screen, half of it while one is selected.
pub(super) fn height(state: &State, area: Rect) -> u16 {
    let count = state.sample.nodes.len();
    if !state.settings.nodes && state.node.is_none() || count == 0 || area.height < 6 {
        return 0;
    }
    let most = match state.node {
        Some(_) => area.height / 2,
        None => area.height / 4,
    };
    let needed = count.div_ceil(in_line(area.width, count));
    needed.min(usize::from(most.max(1))) as u16
}

pub(super) fn draw(buffer: &mut Buffer, area: Rect, state: &State, look: Look, drawn: &mut Drawn) {
    let nodes = &state.sample.nodes;
    if area.is_empty() || nodes.is_empty() {
        return;
    }
    let in_line = in_line(area.width, nodes.len());
    let room = in_line * usize::from(area.height);
    drawn.nodes_in_line = in_line;
    drawn.node_offset = match state.node {
        // Scroll by whole lines, and no further than needed.
        Some(at) => {
            let before = state.drawn.node_offset / in_line * in_line;
            let last = (at / in_line + 1) * in_line;
            before
                .min(at / in_line * in_line)
                .max(last.saturating_sub(room))
        }
        None => 0,
    };
    let name_cells = nodes.iter().map(|node| node.name.chars().count()).max();
    let name_cells = name_cells.unwrap_or(0).min(NAME_MAX);
    let cells = area.width / in_line as u16;
    let shown = nodes.iter().enumerate().skip(drawn.node_offset).take(room);
    for (place, (at, node)) in shown.enumerate() {
        let x = area.x + (place % in_line) as u16 * cells;
        let y = area.y + (place / in_line) as u16;
        // One cell between neighbours.
        let width = if in_line > 1 { cells - 1 } else { cells };
        let own = Rect::new(x, y, width, 1);
        drawn.targets.push((own, Target::Node(at)));
        draw_node(buffer, own, node, name_cells, state, look);
        if state.node == Some(at) {
            buffer.set_style(own, look.on(Color::Cyan));
        }
    }
    let left_out = nodes.len().saturating_sub(drawn.node_offset + room);
    if left_out > 0 && state.node.is_none() {
        let text = format!(" +{left_out} (Tab)");
        let x = area.right().saturating_sub(text.len() as u16).max(area.x);
        let last = area.bottom() - 1;
        buffer.set_stringn(x, last, text, area.width.into(), look.faint());
    }
}

fn draw_node(
    buffer: &mut Buffer,
    area: Rect,
    node: &Node,
    name_cells: usize,
    state: &State,
    look: Look,
) {
    let name_style = match node.state {
        "up" => look.colour(Color::Cyan),
        "silent" => look.colour(Color::Red),
        _ => look.colour(Color::Yellow),
    };
    let (x, y) = (area.x, area.y);
    let name_cells = name_cells.min(usize::from(area.width / 3));
    buffer.set_stringn(x, y, &node.name, name_cells, name_style);
    let rest = area.width.saturating_sub(name_cells as u16 + 1);
    let x = x + name_cells as u16 + 1;
    if !node.is_known || node.state == "silent" {
        buffer.set_stringn(x, y, node.state, rest.into(), name_style);
        return;
    }
    let links = state
        .sample
        .nodes
        .iter()
        .filter_map(|node| node.link.as_ref());
    // Whole or not at all: a number that is cut would be a wrong one.
    let link_cells = links
        .map(|link| LINK_CELLS.max(link.len() as u16 + 1))
        .max();
    let link_cells = link_cells.filter(|cells| rest / 3 >= *cells).unwrap_or(0);
    let graph = (rest - link_cells) / 5;
    let bar = (rest - link_cells - graph) / 2;
    let cores = node.cores.max(1.0);
    let guests = (node.runnable - node.runnable_own).max(0.0);
    let parts = [
        (node.runnable_own / cores, look.colour(Color::Green)),
        (guests / cores, look.colour(Color::Blue)),
    ];
    let text = format!("{:.1}/{}", node.runnable, node.cores);
    draw_bar(buffer, Rect::new(x, y, bar, 1), &parts, &text, look);
    let used = node.memory_used as f64 / node.memory.max(1) as f64;
    let colour = if used > 0.9 { Color::Red } else { Color::Green };
    let text = match bar {
        0..20 => size(node.memory_used),
        _ => format!("{}/{}", size(node.memory_used), size(node.memory)),
    };
    let parts = [(used, look.colour(colour))];
    draw_bar(buffer, Rect::new(x + bar, y, bar, 1), &parts, &text, look);
    let loads = state.history.get(&node.name);
    let link = node.link.as_deref().unwrap_or_default();
    buffer.set_stringn(x + 2 * bar, y, link, link_cells.into(), look.faint());
    let first = x + 2 * bar + link_cells;
    let loads = loads.into_iter().flat_map(|loads| loads.iter().rev());
    for (back, load) in (0..area.right().saturating_sub(first)).zip(loads) {
        let step = (load.clamp(0.0, 1.0) * 8.0).ceil() as usize;
        let colour = if *load > 1.0 {
            Color::Red
        } else {
            Color::Green
        };
        let x = area.right() - 1 - back;
        buffer.set_stringn(x, y, STEPS[step.min(8)], 1, look.colour(colour));
    }
}

/// A bar as in htop: `[||||   text]`, each part with its share of the whole.
fn draw_bar(buffer: &mut Buffer, area: Rect, parts: &[(f64, Style)], text: &str, look: Look) {
    if area.width < 3 {
        return;
    }
    let bold = Style::new().add_modifier(Modifier::BOLD);
    buffer.set_stringn(area.x, area.y, "[", 1, bold);
    buffer.set_stringn(area.right() - 1, area.y, "]", 1, bold);
    let room = area.width - 2;
    let text: String = text.chars().take(room.into()).collect();
    let text_from = room - text.chars().count() as u16;
    buffer.set_stringn(
        area.x + 1 + text_from,
        area.y,
        &text,
        room.into(),
        look.faint(),
    );
    let (mut until, mut x) = (0.0, 0);
    for (share, style) in parts {
        until += share.max(0.0);
        while x < room && f64::from(x) + 0.5 < until * f64::from(room) {
            match x >= text_from {
                // The text stays readable.
                true => buffer[(area.x + 1 + x, area.y)].set_style(*style),
                false => buffer[(area.x + 1 + x, area.y)]
                    .set_symbol("|")
                    .set_style(*style),
            };
            x += 1;
        }
    }
}
