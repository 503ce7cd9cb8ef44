//! The reason of a decision as one text: a clause for the user, then the figures behind it in brackets.

use cluster::explanation::Decision;

/// Separates the clause from the figures.
const FIGURES: &str = " [figures: ";

/// Returns the reason of a decision about a process on node `here`, with its figures.
pub fn of(decision: &Decision, here: &str) -> String {
    join(&decision.reason(here), &decision.figures)
}

/// Joins a clause and its figures.
pub fn join(clause: &str, figures: &impl std::fmt::Display) -> String {
    format!("{clause}{FIGURES}{figures}]")
}

/// Splits a text that ends with a reason into what precedes the figures, and the figures if it has any.
pub fn split(text: &str) -> (&str, Option<&str>) {
    match text.split_once(FIGURES) {
        Some((clause, figures)) => (clause, Some(figures.trim_end_matches(']'))),
        None => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use cluster::explanation::{Figures, Why};

    use super::*;

    #[test]
    fn figures_can_be_taken_off() {
        let (node, why, figures) = (Default::default(), Why::HomeIdle, Figures::default());
        let text = of(&Decision { node, why, figures }, "a");
        assert_eq!(
            split(&text),
            ("a has idle cores", Some(&*figures.to_string()))
        );
        assert_eq!(split("cc[7] moved [sic]"), ("cc[7] moved [sic]", None));
    }
}
