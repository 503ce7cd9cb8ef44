//! The steps of `--confine` in mosexec: what the job gets, its broker, and the home proxy's domain.

use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::Context;
use confine::grants::Grant;
use confine::own_shm::SHM;
use confine::{broker, domain, grants};
use node::api::job_setup::{Confined, Confinement, Right};
use node::config_file::Allow;
use sys::{orphan, process};

use crate::args::Args;

/// Number of the broker's socket in its process.
const SOCKET: i32 = 3;

/// Returns the grant of the working directory, and warns if that has the user's keys.
pub(crate) fn working_directory() -> anyhow::Result<Grant> {
    let here = grants::of(".".as_ref(), Right::All)?;
    if std::env::var_os("HOME").is_some_and(|home| Path::new(&home).starts_with(&here.0)) {
        sys::say!(
            "mosexec: --confine lets the job write all of {}, your keys and start-up files too: change to a directory below",
            here.0.display()
        );
    }
    Ok(here)
}

/// Returns what the options and the configuration give a job in directory `here`: files, and whether the network.
pub(crate) fn wanted(args: &Args, here: &Grant) -> anyhow::Result<(Vec<Grant>, bool)> {
    let mut all = grants::usual();
    all.push(here.clone());
    let stored = Allow::of_user()?;
    for (paths, right) in [(&stored.write, Right::All), (&stored.read, Right::Read)] {
        // One configuration may serve several machines.
        all.extend(paths.iter().filter_map(|path| grants::of(path, right).ok()));
    }
    let command = args
        .command
        .first()
        .and_then(|name| sys::exec::find(name))
        .filter(|path| path.is_file());
    all.extend(command.and_then(|command| grants::of(&command, Right::Read).ok()));
    for (paths, right) in [(&args.allow, Right::All), (&args.allow_read, Right::Read)] {
        all.extend(
            paths
                .iter()
                .map(|path| grants::of(path, right))
                .collect::<Result<Vec<_>, _>>()?,
        );
    }
    Ok((all, args.allow_net || stored.net))
}

/// Confines this process as the home `proxy`, which it is about to start, is to be. Returns the socket to the broker, too.
pub(crate) fn begin(
    args: &Args,
    proxy: &Path,
    stats: Option<&Path>,
) -> anyhow::Result<(Confinement, UnixStream)> {
    let here = working_directory()?;
    let (mut all, net) = wanted(args, &here)?;
    let programs = proxy.parent().unwrap_or(proxy);
    if args.tasks {
        // It stands for each task.
        all.push(grants::of(&programs.join("mosexec"), Right::Read)?);
    }
    let mut of_proxy = vec![grants::of(proxy, Right::Read)?];
    if let Some(stats) = stats.filter(|path| path.as_os_str() != "-") {
        File::options()
            .append(true)
            .create(true)
            .open(stats)
            .with_context(|| format!("create {}", stats.display()))?;
        of_proxy.extend(grants::of(stats, Right::Write).ok());
    }
    let has_shm = fs::canonicalize(SHM).is_ok_and(|shm| {
        all.iter()
            .any(|(path, right)| *right == Right::All && shm.starts_with(path))
    });
    let tmp = broker::make_directory(&std::env::temp_dir())?;
    let shm = (!has_shm)
        .then(|| broker::make_directory(SHM.as_ref()).ok())
        .flatten();
    let own = Vec::from_iter([tmp.clone()].into_iter().chain(shm.clone()));
    all.extend(own.iter().map(|path| (path.into(), Right::All)));
    let socket = start_broker(
        programs,
        &Confined {
            grants: all.clone(),
            net,
        },
        &own,
    )
    .inspect_err(|_| own.iter().for_each(|path| _ = fs::remove_dir(path)))?;
    // What other jobs have used stays out of reach.
    let cache = node::cache::of_user()
        .and_then(|cache| node::cache::private_directory(cache.join("confined")));
    let confinement = Confinement {
        grants: all,
        net,
        work: here.0,
        tmp: tmp.into(),
        shm: shm.map(Into::into),
        cache: cache
            .and_then(|cache| fs::canonicalize(cache).ok())
            .map(Into::into),
        listener: -1,
        broker: socket.as_raw_fd(),
    };
    domain::enter_outer(&confinement, &of_proxy)?;
    sys::exec::set_variables(&[("TMPDIR", &confinement.tmp)]);
    Ok((confinement, socket))
}

fn start_broker(
    programs: &Path,
    job: &Confined,
    directories: &[PathBuf],
) -> anyhow::Result<UnixStream> {
    let (ours, theirs) = UnixStream::pair().context("make a socket to the broker")?;
    let serve = || {
        let prepared = process::detach(false).and_then(|()| process::place(theirs.as_fd(), SOCKET));
        process::close_from(SOCKET as u32 + 1);
        let Some(socket) = prepared.ok().and_then(|()| process::inherited(SOCKET)) else {
            return 1;
        };
        broker::serve(&socket.into(), programs, job, directories);
        0
    };
    orphan::fork(serve).context("start the broker")?;
    Ok(ours)
}
