//! A cluster of two nodes with a [`Cable`] between them.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::cable::{Cable, Shape};
use crate::node::{Node, Part, Site};
use crate::placement::{Cores, Placement};

/// What a pair is made with.
#[derive(Debug, Clone, Copy)]
pub struct Setup<'a> {
    /// Directory of `mosexec` and the other programs.
    pub programs: &'a Path,
    /// The cable, from `near` to `far`.
    pub shape: Shape,
    /// Whether each node has one core of its own.
    pub is_pinned: bool,
    /// Whether the far node has to copy the programs of gcc.
    pub lacks_compiler: bool,
}

/// The nodes `near` and `far`, whose daemons run.
pub struct Pair {
    /// The home of jobs.
    pub near: Node,
    /// Their host.
    pub far: Node,
    /// The link.
    pub cable: Cable,
    site: Site,
}

impl Pair {
    /// Starts both nodes. Returns when `near` has measured its link to `far`.
    ///
    /// # Errors
    /// Something is missing: root, `/dev/net/tun`, iproute2 or util-linux.
    pub fn start(setup: Setup<'_>) -> Result<Pair> {
        let site = Site::new(setup.programs)?;
        let (first, second) = match setup.is_pinned {
            true => Cores::available()?.of_raw_tcp(Placement::Across),
            false => (None, None),
        };
        let node = |name, number, core: Option<usize>| {
            site.node(
                name,
                Ipv4Addr::new(10, 79, 0, number),
                core.map_or(Part::All, Part::Core),
            )
        };
        let (near, far) = (node("near", 1, first)?, node("far", 2, second)?);
        let ends = [&near, &far].map(|node| (node.pid(), "cable"));
        let cable = Cable::between(ends, setup.shape)?;
        for node in [&near, &far] {
            node.connect()?;
            if setup.shape.loss > 0.0 {
                // Otherwise 64 KiB would be lost at a time.
                node.sh("ip link set cable gso_max_segs 1")?;
            }
        }
        near.found(&[&far])?;
        if setup.lacks_compiler {
            far.sh("mount -t tmpfs none /usr/lib/gcc")?;
        }
        near.await_links(1)?;
        Ok(Pair {
            near,
            far,
            cable,
            site,
        })
    }

    /// The working directory of commands, on both nodes.
    pub fn work(&self) -> PathBuf {
        self.site.work()
    }

    /// The cores of both nodes, as a list for taskset(1); empty unless they are pinned.
    pub fn cores(&self) -> String {
        let cores = [self.near.core(), self.far.core()].into_iter().flatten();
        cores
            .map(|core| core.to_string())
            .collect::<Vec<_>>()
            .join(",")
    }
}
