//! Warnings about nodes whose clocks are ahead of this node's: programs see CLOCK_REALTIME of the
//! node that they run on.

use std::collections::BTreeSet;

/// Most milliseconds by which another node's clock may be ahead without a warning.
const AHEAD_MAX_MS: u64 = 1000;

/// Names of the nodes that have been warned about.
#[derive(Debug, Default)]
pub(crate) struct FastClocks(BTreeSet<String>);

impl FastClocks {
    /// Compares the clock of node `name`, in milliseconds, with this node's `now_ms`. Returns the
    /// warning, once until the clocks agree again.
    ///
    /// A clock that is behind cannot be told from a slow connection. But to that node this one is
    /// ahead.
    pub(crate) fn compare(&mut self, name: &str, told_ms: u64, now_ms: u64) -> Option<String> {
        let ahead_ms = told_ms.saturating_sub(now_ms);
        if ahead_ms <= AHEAD_MAX_MS {
            self.0.remove(name);
            return None;
        }
        self.0.insert(name.to_owned()).then(|| {
            let seconds = ahead_ms as f64 / 1000.0;
            format!(
                "the clock of node {name} is {seconds:.1} s ahead of this node's: programs that move see it \
                 jump. Set both by NTP"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_named_once_until_its_clock_is_right() {
        let mut clocks = FastClocks::default();
        let mut warns = |told_ms| clocks.compare("beta", told_ms, 50_000).is_some();
        let told = [51_000, 0, 51_001, 90_000, 50_000, 53_200];
        assert_eq!(
            told.map(&mut warns),
            [false, false, true, false, false, true]
        );
        let said = clocks.compare("gamma", 53_200, 50_000).unwrap_or_default();
        assert!(said.contains("node gamma is 3.2 s ahead"), "{said}");
    }
}
