//! `--whole`: this process stays what it is, and stands for the command.

use anyhow::{Context, ensure};
use node::api::job_setup::{Confined, Right};
use node::api::task::{self, Role};
use node::{bring, there};
use whole::{Borrowed, Ran, Wanted};

use crate::args::Args;
use crate::{confinement, proxy};

/// Runs the job.
pub(crate) fn run(args: &Args) -> anyhow::Result<Ran> {
    ensure!(
        !proxy::is_within_ordinary_job() && !whole::is_within(),
        "mosexec --whole works only outside of a job of mosexec: start it there"
    );
    let wanted = match args.host_of_whole()? {
        Wanted::Usual if args.via.is_some() => Wanted::Ssh(args.defaults.hosts()),
        wanted => wanted,
    };
    ensure!(
        args.via.is_none() || matches!(&wanted, Wanted::Ssh(hosts) if hosts.len() == 1),
        "--via needs one host, on which its command runs: name only that with --ssh"
    );
    let (defaults, starts_command) = (&args.defaults, !args.command.is_empty());
    let mut directories = Vec::new();
    for value in &args.there {
        directories
            .extend(there::parse(value, ".".as_ref()).with_context(|| format!("--there {value}"))?);
    }
    if starts_command && !args.no_there {
        directories.extend(defaults.there()?);
    }
    let directories = there::arrange(directories)?;
    let typed = args.bring.iter().map(|text| {
        let wanted = bring::Wanted::parse(text, &std::env::current_dir()?, true);
        wanted.with_context(|| format!("--bring {text}"))
    });
    let usual = (starts_command && !args.no_bring)
        .then(|| defaults.bring())
        .transpose()?;
    let bring = (typed.chain(usual.into_iter().flatten().map(Ok)))
        .map(|wanted| wanted?.resolve(&directories))
        .collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(
        bring.len() <= bring::PATTERNS_MAX,
        "--bring takes at most {} patterns: name a directory, or quote the wildcards",
        bring::PATTERNS_MAX
    );
    let options = whole::Options {
        bring,
        detached: None,
        via: args.via.clone(),
        borrowed: Borrowed {
            directories,
            gpu: args.gpu,
            network: args.host_network,
        },
        // At home nothing would confine the job.
        or_home: args.or_home
            || defaults.or_home()
                && starts_command
                && !args.no_or_home
                && !args.confine
                && args.detach.is_none(),
        work: args.work(),
        timeout_s: args.host_timeout,
        confined: args.confine.then(|| confined(args)).transpose()?,
        command: args.command.clone(),
        environment: std::env::vars_os().collect(),
        wanted,
        programs: proxy::programs()?,
        linger: args.linger(),
        jobs: args.jobs,
        verbose: args.verbose,
        is_quiet: args.is_quiet(),
        audience: args.audience(),
        report: args.report,
        stats: args.stats.clone(),
    };
    match (&args.detach, args.attach.as_ref().or(args.cancel.as_ref())) {
        (Some(name), _) => whole::detach(&options, name).map(Ran::There),
        (_, Some(name)) => whole::attach(&options, name, args.cancel.is_some()).map(Ran::There),
        (None, None) => whole::run(&options),
    }
}

fn confined(args: &Args) -> anyhow::Result<Confined> {
    confine::domain::check()?;
    let (mut grants, net) = confinement::wanted(args, &confinement::working_directory()?)?;
    // Files for output reach the job as pipes.
    grants.retain(|(_, right)| *right != Right::Write);
    Ok(Confined { grants, net })
}

/// Runs the deputy of a container or the reconnector of a detached job, if this program has been started as that.
pub(crate) fn serve_if_deputy() -> Option<i32> {
    let mut words = std::env::args_os();
    let served = match words.next()?.to_str()? {
        whole::DEPUTY => whole::serve(),
        whole::RECONNECTOR => {
            let name = words.next()?;
            proxy::programs()
                .and_then(|programs| whole::reconnect(&name.to_string_lossy(), programs))
        }
        _ => return None,
    };
    Some(
        served
            .inspect_err(|error| sys::say!("{error:#}"))
            .map_or(1, |()| 0),
    )
}

/// Stands for a task, or keeps a container for tasks, if a home proxy has started this program for that.
pub(crate) fn serve_if_of_proxy() -> Option<i32> {
    let role = std::env::var(task::ROLE).ok()?;
    let served = serde_json::from_str(&role)
        .map_err(Into::into)
        .and_then(|role| match role {
            Role::Keeper(keeper) => whole::keep(keeper, proxy::programs()?),
            Role::Task(task) => whole::stand_for(&task),
        });
    Some(
        served
            .inspect_err(|error| sys::say!("mosexec: {error:#}"))
            .unwrap_or(crate::FAILED),
    )
}
