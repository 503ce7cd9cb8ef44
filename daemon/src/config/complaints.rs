//! Settings that are allowed, but name something that is not there: they have no effect, or not the
//! expected one.

use nix::unistd::User;

use super::Config;
use crate::balancing::measure::online_cpus;

impl Config {
    /// What does not fit this machine and a cluster with these nodes, with what to do: a line each. No nodes:
    /// it is not known which there are.
    pub fn complaints(&self, nodes: &[String]) -> Vec<String> {
        let mut complaints = Vec::new();
        let cpus = online_cpus();
        let missing = self.guests.cpus.iter().flatten();
        let missing: Vec<_> = missing
            .filter(|cpu| !cpus.contains(cpu))
            .map(u16::to_string)
            .collect();
        if let (false, Some(last)) = (missing.is_empty(), cpus.last()) {
            complaints.push(format!(
                "guests.cpus names CPU {}, which this machine does not have: it has 0 to {last}",
                missing.join(", ")
            ));
        }
        for (name, user) in &self.users {
            let is_number = name.parse::<u32>().is_ok();
            if !is_number && matches!(User::from_name(name), Ok(None)) {
                complaints.push(format!(
                    "[users.{name}] has no effect: this machine has no user {name}; correct the name"
                ));
            }
            let named = user.nodes.iter().flatten();
            let is_missing = |node: &&String| !nodes.is_empty() && !nodes.contains(node);
            for node in named.filter(is_missing) {
                complaints.push(format!(
                    "[users.{name}] names node {node}, which the cluster does not have; it has {}",
                    nodes.join(", ")
                ));
            }
        }
        complaints
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_nobody_has_are_complained_about() {
        let text = "[guests]\ncpus = [0, 60000]\n[users.root]\nnodes = [\"alpha\", \"betta\"]\n\
                    [users.nobody-has-this]\n[users.4294900000]\n";
        let config = Config::parse(text).unwrap();
        let complaints = config.complaints(&["alpha".to_owned()]);
        let expected = [
            "guests.cpus names CPU 60000, which this machine does not have",
            "this machine has no user nobody-has-this",
            "[users.root] names node betta, which the cluster does not have; it has alpha",
        ];
        assert_eq!(complaints.len(), expected.len(), "{complaints:?}");
        for (said, expected) in complaints.iter().zip(expected) {
            assert!(said.contains(expected), "{said}");
        }
        assert_eq!(config.complaints(&[]).len(), 2, "nodes are not known");
        assert!(Config::default().complaints(&[]).is_empty());
    }
}
