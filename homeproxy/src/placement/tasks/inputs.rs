//! Which host has the inputs of a task: probably the one whose tasks have named the same files. Pure.

use std::collections::{BTreeMap, HashMap};

use cluster::load::NodeId;

/// It starts afresh after so many names.
const NAMES_MAX: usize = 1 << 16;

/// The host of the last task that has named each file.
#[derive(Default)]
pub(super) struct Inputs(HashMap<Vec<u8>, NodeId>);

/// Returns the last components of the words that look like files.
fn names(arguments: &[Vec<u8>]) -> impl Iterator<Item = &[u8]> {
    let words = arguments
        .iter()
        .skip(1)
        .flat_map(|it| it.split(u8::is_ascii_whitespace));
    let names = words.filter_map(|word| word.rsplit(|byte| b"/=".contains(byte)).next());
    names.filter(|name| name.contains(&b'.'))
}

impl Inputs {
    /// A task with these `arguments` runs on `host`.
    pub(super) fn note(&mut self, arguments: &[Vec<u8>], host: NodeId) {
        if self.0.len() > NAMES_MAX {
            self.0.clear();
        }
        self.0
            .extend(names(arguments).map(|name| (name.to_vec(), host)));
    }

    /// Returns the host that has most of the files in these `arguments`.
    pub(super) fn host_of(&self, arguments: &[Vec<u8>]) -> Option<NodeId> {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for host in names(arguments).filter_map(|name| self.0.get(name)) {
            *counts.entry(*host).or_default() += 1;
        }
        counts
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map(|(host, _)| host)
    }
}

#[test]
fn a_linker_belongs_where_most_of_its_objects_were_made() {
    let words = |line: &str| Vec::from_iter(line.split(' ').map(Vec::from));
    let mut inputs = Inputs::default();
    for (line, host) in [
        ("cc a.c -o out/a.o", 2),
        ("cc b.c -o b.o", 3),
        ("cc c.c -o c.o", 2),
    ] {
        inputs.note(&words(line), NodeId(host));
    }
    assert_eq!(inputs.host_of(&words("ld a.o b.o c.o")), Some(NodeId(2)));
    assert_eq!(inputs.host_of(&words("cc d.c")), None);
}
