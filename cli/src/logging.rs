//! The log of a process: one line an event on stderr, quiet unless something is worth knowing; and what a panic does.
//!
//! The lines of a server are written by a thread of their own ([`lines`]). A verb that asks and ends writes its few itself.

mod lines;

use crate::args::{Cli, LogFormat, Verb};
use crate::output;
use capstan_proto::panics;
use lines::Lines;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// openraft names every unreachable peer at ERROR on every try; the servers say the same once, in their own words.
const SERVER_FILTER: &str = "info,openraft=off,sled=warn,h2=warn,hyper=warn,tonic=warn,tower=warn";
const ADMIN_FILTER: &str = "warn,openraft=off";

/// What a server says, once it has a log.
static LINES: OnceLock<Arc<Lines>> = OnceLock::new();

/// Starts logging and makes every panic that is not contained end the process.
pub(crate) fn start(cli: &Cli) {
    let serves = match &cli.verb {
        Verb::Node(_) | Verb::Dev(_) | Verb::Machine(_) => true,
        Verb::Meta(meta) => meta.verb.is_none(),
        Verb::Status(_)
        | Verb::Nodes(_)
        | Verb::Shards(_)
        | Verb::Slots(_)
        | Verb::History(_)
        | Verb::Settings(_)
        | Verb::Join(_)
        | Verb::AddSlots(_)
        | Verb::Failover(_)
        | Verb::Drain(_)
        | Verb::Lost(_)
        | Verb::MoveSlots(_)
        | Verb::Migrations(_)
        | Verb::Outcome(_)
        | Verb::Operator(_)
        | Verb::Completion(_)
        | Verb::Inspect(_)
        | Verb::Aside(_)
        | Verb::Man(_) => false,
    };
    let default = if serves { SERVER_FILTER } else { ADMIN_FILTER };
    let filter = match cli.log.as_deref().map(|text| EnvFilter::try_new(format!("{default},{text}"))) {
        None => EnvFilter::new(default),
        Some(Ok(filter)) => filter,
        Some(Err(why)) => {
            error(&format!("--log: {why}; logging as usual"));
            EnvFilter::new(default)
        }
    };
    let writer = match serves.then(write_aside) {
        Some(Ok(lines)) => BoxMakeWriter::new(Arc::clone(LINES.get_or_init(|| lines))),
        Some(Err(why)) => {
            error(&format!("the log has no thread of its own: {why}"));
            BoxMakeWriter::new(io::stderr)
        }
        None => BoxMakeWriter::new(io::stderr),
    };
    // What goes wrong with a line is told to nobody: the way to tell is what went wrong.
    let log =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer).log_internal_errors(false);
    // A second start in one process (tests) keeps the first logger.
    let _ = match cli.log_format {
        LogFormat::Text => log.with_ansi(io::stderr().is_terminal()).try_init(),
        LogFormat::Json => log.json().flatten_event(true).try_init(),
    };
    if serves {
        std::panic::set_hook(Box::new(on_panic));
    }
}

/// Starts the thread that writes a server's lines. It has stderr for itself: whoever else writes there may take the lock that
/// the standard library has for it, and must not wait for a reader that hangs.
fn write_aside() -> io::Result<Arc<Lines>> {
    let out = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let lines = Arc::new(Lines::default());
    let writer = Arc::clone(&lines);
    std::thread::Builder::new().name("log".into()).spawn(move || writer.write_to(out))?;
    Ok(lines)
}

/// Says why a process does not do what it was asked: behind its log, if it has one.
pub(crate) fn error(text: &str) {
    let text = format!("capstan: {text}\n");
    let text = if io::stderr().is_terminal() { output::within(&text, output::WIDTH) } else { text };
    match LINES.get() {
        Some(lines) => lines.say(text.as_bytes()),
        // Nobody is left to be told of a failure.
        None => drop(io::stderr().write_all(text.as_bytes())),
    }
}

/// Before the process ends: what was said is written, if that can be done soon.
pub(crate) fn end() {
    if let Some(lines) = LINES.get() {
        lines.settle();
    }
}

/// A server that panicked is in a state that nobody foresaw: it says where, and ends (I12).
fn on_panic(panic: &std::panic::PanicHookInfo<'_>) {
    let text = panic.payload_as_str().unwrap_or("no text");
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    if panics::is_contained() {
        tracing::warn!(place, "foreign code stopped at what it read: {text}");
        return;
    }
    let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
    let trace = std::backtrace::Backtrace::force_capture();
    tracing::error!(place, thread, "panic, the process ends: {text}\n{trace}");
    end();
    std::process::abort();
}
