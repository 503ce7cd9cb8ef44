//! Log lines, the same at both ends of a job.
//!
//! Lines about one guest have the target [`CALL`] and are written unchanged, in the manner of
//! strace; other lines name their level and target.

use std::fmt;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

/// Target of the lines that tell a guest's calls, programs and ends.
pub const CALL: &str = "call";

/// Writes log lines that match `filter` (as of [`Targets`]) to standard
/// error; without a filter, none. To be called once, before anything is logged.
pub fn start(filter: Option<&str>) {
    let Some(filter) = filter else { return };
    let is_valid = |directive: &&str| directive.parse::<Targets>().is_ok();
    let valid = Vec::from_iter(filter.split(',').map(str::trim).filter(is_valid)).join(",");
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        // The reader of the log may end first: reporting that on standard error would panic.
        .log_internal_errors(false)
        .event_format(Line);
    tracing_subscriber::registry()
        .with(valid.parse::<Targets>().unwrap_or_default())
        .with(lines)
        .init();
}

struct Line;

impl<S, N> FormatEvent<S, N> for Line
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let (level, target) = (*event.metadata().level(), event.metadata().target());
        if target != CALL || level == Level::WARN || level == Level::ERROR {
            write!(to, "{level} {target}: ")?;
        }
        context.field_format().format_fields(to.by_ref(), event)?;
        writeln!(to)
    }
}
