//! The numbers of the container's pseudoterminals. A job names its terminal to processes at home, as gpg does to its
//! agent. So that terminal gets the number that it has at home, and no other gets the number of one there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use sys::terminal;

/// Higher numbers are not reserved: each lower one has to be taken for a moment.
const NUMBER_MAX: u32 = 1024;

/// The init's part.
#[derive(Default)]
pub(crate) struct Terminals {
    of_home: BTreeSet<u32>,
    /// The masters that keep those numbers from being used.
    reserved: BTreeMap<u32, File>,
}

impl Terminals {
    /// Takes in the numbers that are in use at home. Returns the master with the number of a job's `own` terminal.
    pub(crate) fn update(&mut self, of_home: Vec<u32>, own: Option<u32>) -> Option<File> {
        self.of_home = of_home
            .into_iter()
            .chain(own)
            .filter(|number| *number <= NUMBER_MAX)
            .collect();
        self.reserved
            .retain(|number, _| self.of_home.contains(number));
        self.reserve();
        self.reserved.remove(&own?)
    }

    /// Takes those of the numbers that are free.
    pub(crate) fn reserve(&mut self) {
        let Some(highest) = self
            .of_home
            .iter()
            .copied()
            .rfind(|number| !self.reserved.contains_key(number))
        else {
            return;
        };
        let masters = std::iter::from_fn(|| terminal::open_master().ok());
        let numbered = masters.map_while(|master| Some((terminal::number(&master)?, master)));
        let taken = Vec::from_iter(numbered.take_while(|(number, _)| *number <= highest));
        self.reserved.extend(
            taken
                .into_iter()
                .filter(|(number, _)| self.of_home.contains(number)),
        );
    }
}
