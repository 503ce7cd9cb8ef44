//! Reads the CPU time of jobs from what `mosexec --report` prints.

/// Returns the seconds on all nodes, in all reports among the lines of `text`. The home proxy's do not count.
pub(crate) fn of_reports(text: &str) -> f64 {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix("mosexec: CPU time"));
    let nodes = lines.filter_map(|line| line.split(';').next());
    nodes
        .flat_map(|nodes| nodes.split(','))
        .filter_map(seconds)
        .sum()
}

/// Reads the number and the unit with which `text` begins.
fn seconds(text: &str) -> Option<f64> {
    let mut words = text.split_whitespace();
    let number: f64 = words.next()?.parse().ok()?;
    match words.next()? {
        "s" => Some(number),
        "ms" => Some(number / 1e3),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_nodes_of_all_reports_count() {
        let text = "mosexec: elapsed          6.3 s, processes: 103\n\
            mosexec: CPU time         5.5 s on node near (home), 250 ms on node far; home proxy 428 ms\n\
            mosexec: CPU time         1.0 s on node near (home); home proxy 2 ms\n";
        assert_eq!(super::of_reports(text), 6.75);
    }
}
