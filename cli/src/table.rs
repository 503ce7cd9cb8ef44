//! Tables as text, with columns as wide as their content.

/// Lines with these headings, each with whether its column is aligned to the right.
pub fn aligned(titles: &[(&str, bool)], cells: impl Iterator<Item = Vec<String>>) -> String {
    let heading = titles
        .iter()
        .map(|(title, _)| (*title).to_owned())
        .collect();
    let lines: Vec<Vec<String>> = std::iter::once(heading).chain(cells).collect();
    let width = |at: usize| {
        let widths = lines.iter().map(|line| line[at].chars().count());
        widths.max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..titles.len()).map(width).collect();
    let mut text = String::new();
    for line in &lines {
        let mut padded = String::new();
        for ((cell, (_, is_number)), width) in line.iter().zip(titles).zip(&widths) {
            let cell = match is_number {
                true => format!("{cell:>width$}"),
                false => format!("{cell:<width$}"),
            };
            padded.push_str(&cell);
            padded.push(' ');
        }
        text.push_str(padded.trim_end());
        text.push('\n');
    }
    text
}

/// The same for columns that are all aligned to the left.
pub fn of_texts<const N: usize>(
    titles: [&str; N],
    cells: impl Iterator<Item = [String; N]>,
) -> String {
    aligned(&titles.map(|title| (title, false)), cells.map(Vec::from))
}
