//! Logging and the panic hook. Each event is one line on stderr, or in a data node's [`mod@file`].
//!
//! Servers write their log from a dedicated thread ([`lines`]), while admin subcommands write directly. A
//! server's identical lines are rate-limited ([`repeats`]). A data node's level and format follow its
//! settings.

mod file;
mod lines;
mod repeats;

pub(crate) use file::{has_file, reopen_on_hangup};

use crate::args::{Cli, LogFormat};
use crate::output;
use capstan_io::panics;
use capstan_node::config::{Config, Key};
use capstan_node::core::NodeCore;
use capstan_proto::env::Env;
use lines::LineQueue;
use repeats::Repeats;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

/// The default log filter of servers. openraft is off because it logs an ERROR for every try to reach an
/// unreachable peer, which the servers log once themselves.
const SERVER_FILTER: &str = "info,openraft=off,sled=warn,h2=warn,hyper=warn,tonic=warn,tower=warn";
const ADMIN_FILTER: &str = "warn,openraft=off";

/// The log queue. Set only in servers.
static LINES: OnceLock<Arc<LineQueue>> = OnceLock::new();

type Output = Box<dyn Layer<Registry> + Send + Sync>;

/// Handles for reconfiguring the log of a running server.
struct Controls {
    /// `--log`, if it is valid.
    directives: String,
    /// `--log-format`.
    format: LogFormat,
    set_filter: Box<dyn Fn(EnvFilter) + Send + Sync>,
    output: reload::Handle<Output, Registry>,
}

static CONTROLS: OnceLock<Controls> = OnceLock::new();

/// Starts logging. In a server, also installs a panic hook that aborts the process, unless `panics::contain`
/// will catch the panic.
pub(crate) fn start(cli: &Cli) {
    let serves = cli.command.is_server();
    let default = if serves { SERVER_FILTER } else { ADMIN_FILTER };
    let mut directives = cli.log.clone().unwrap_or_default();
    if let Err(why) = EnvFilter::try_new(format!("{default},{directives}")) {
        error(&format!("--log is invalid and ignored: {why}"));
        directives.clear();
    }
    let repeats = serves.then(|| Repeats::new(Env::real().clock));
    match repeats.clone().map(spawn_writer) {
        Some(Ok(lines)) => drop(LINES.set(lines)),
        Some(Err(why)) => error(&format!("cannot start the log thread, writing directly: {why}")),
        None => {}
    }
    let (output, output_handle) = reload::Layer::new(output(cli.log_format));
    let (filter, filter_handle) = reload::Layer::new(EnvFilter::new(format!("{default},{directives}")));
    // A second call in one process (in tests) keeps the first logger. Reloading fails only if the logger has
    // been dropped.
    let _ = Registry::default().with(output).with(repeats).with(filter).try_init();
    let set_filter = Box::new(move |filter: EnvFilter| drop(filter_handle.reload(filter)));
    let _ = CONTROLS.set(Controls { directives, format: cli.log_format, set_filter, output: output_handle });
    if serves {
        std::panic::set_hook(Box::new(on_panic));
    }
}

fn output(format: LogFormat) -> Output {
    let writer = match LINES.get() {
        Some(lines) => BoxMakeWriter::new(Arc::clone(lines)),
        None => BoxMakeWriter::new(io::stderr),
    };
    // A line that cannot be written cannot be reported either.
    let layer = tracing_subscriber::fmt::layer().with_writer(writer).log_internal_errors(false);
    match format {
        LogFormat::Text => layer.with_ansi(io::stderr().is_terminal() && !has_file()).boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    }
}

/// Applies a data node's `log-format`, `logfile` and `loglevel` settings to the logger. If `loglevel` is not
/// configured, it is instead set to match the global level in `--log`. A worker leaves it to its supervisor
/// to say where the log goes.
pub(crate) fn configure(config: &Config, is_worker: bool) {
    let Some(controls) = CONTROLS.get() else { return };
    let format = if config.shown(Key::LogFormat) == "json" { LogFormat::Json } else { controls.format };
    let _ = controls.output.reload(output(format));
    if let Some(path) = config.path(Key::Logfile) {
        file::switch_to(path, !is_worker);
        // A file gets no colours.
        let _ = controls.output.reload(output(format));
    }
    if config.is_configured(Key::Loglevel) {
        return set_level(&config.shown(Key::Loglevel));
    }
    for directive in controls.directives.to_ascii_lowercase().split(',') {
        match directive {
            "trace" | "debug" => config.preset(Key::Loglevel, "debug"),
            "warn" | "error" => config.preset(Key::Loglevel, "warning"),
            "off" => config.preset(Key::Loglevel, "nothing"),
            _ => {}
        }
    }
}

/// Spawns a task that applies `CONFIG SET loglevel`. Must be called within a runtime.
pub(crate) fn follow_loglevel(core: Arc<NodeCore>) {
    let (mut changes, mut level) = (core.engine.config.watch(), core.engine.config.shown(Key::Loglevel));
    tokio::spawn(async move {
        while changes.changed().await.is_ok() {
            let wanted = core.engine.config.shown(Key::Loglevel);
            if wanted != level {
                set_level(&wanted);
                level = wanted;
            }
        }
    });
}

/// Sets the log filter to `loglevel`, one of Redis' level names. Levels that `--log` sets for single modules
/// stay in force, except with `nothing`.
fn set_level(loglevel: &str) {
    let Some(Controls { directives, set_filter, .. }) = CONTROLS.get() else { return };
    let level = match loglevel {
        "nothing" => return set_filter(EnvFilter::new("off")),
        "warning" => "warn",
        "verbose" => "info,capstan=debug",
        "debug" => "debug",
        _ => "info",
    };
    set_filter(EnvFilter::new(format!("{SERVER_FILTER},{directives},{level}")));
}

/// Spawns the thread that writes a server's log. It uses a duplicate of stderr, so that a stalled reader does
/// not block other threads on the standard library's stderr lock.
fn spawn_writer(repeats: Repeats) -> io::Result<Arc<LineQueue>> {
    let out = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let lines = Arc::new(LineQueue::default());
    let writer = Arc::clone(&lines);
    std::thread::Builder::new()
        .name("log".into())
        .spawn(move || writer.write_to(out, || repeats.report(), file::reopen))?;
    Ok(lines)
}

/// Prints an error message to stderr. In a server, it is queued after the pending log lines, and goes to
/// the log file too.
pub(crate) fn error(text: &str) {
    let text = format!("capstan: {text}\n");
    let text = if io::stderr().is_terminal() { output::wrap(&text, output::WIDTH) } else { text };
    if let Some(lines) = LINES.get() {
        lines.push(text.as_bytes());
    }
    if LINES.get().is_none() || file::reopen().is_some() {
        // There is nowhere left to report a write failure.
        let _ = io::stderr().write_all(text.as_bytes());
    }
}

/// Waits briefly for queued log lines to be written. Call it before the process exits.
pub(crate) fn flush() {
    if let Some(lines) = LINES.get() {
        lines.wait_until_written();
    }
}

/// Logs the panic and aborts, because the server's state can no longer be trusted. A panic that
/// `panics::contain` will catch, from a library that was given bad input, is only logged (I12).
fn on_panic(panic: &std::panic::PanicHookInfo<'_>) {
    let text = panic.payload_as_str().unwrap_or("no text");
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    if panics::is_contained() {
        tracing::warn!(place, "a library panicked on its input: {text}");
        return;
    }
    let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
    let trace = std::backtrace::Backtrace::force_capture();
    tracing::error!(place, thread, "panic, the process exits: {text}\n{trace}");
    flush();
    std::process::abort();
}
