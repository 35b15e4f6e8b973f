//! The subcommands that record and judge histories, and the files that they write.

use crate::check::STEPS_DEFAULT;
use crate::history::{History, Promise};
use crate::soak::{Series, soak};
use crate::synthetic::{self, Shape};
use crate::trial::faults::Kind;
use crate::trial::flags::{self, Flags, Hosts};
use crate::trial::{self, Interrupt, standby};
use crate::verdict::{Judgement, Verdict, judge};
use crate::{edn, html};
use capstan_jepsen::hosts;
use capstan_proto::env::{Clock, Random, RealClock, RealRandom};
use clap::ValueEnum;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const HISTORY_FILE: &str = "history.jsonl";
/// Environment variable set for the process that records a run. That process only writes the history, and
/// stops when its stdin closes.
const RECORDER: &str = "CAPSTAN_JEPSEN_RECORDER";
/// The exit code when no verdict was reached.
const ERROR: u8 = 2;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Run workloads under faults, check the history and write a report
    ///
    /// Exit codes: 0 the promise was kept, 1 it was broken, 2 an error, 3 gave up.
    Run(Flags),
    /// Repeat `run` with one seed after another, until one does not pass
    Soak {
        #[command(flatten)]
        series: Series,
        #[command(flatten)]
        flags: Flags,
    },
    /// Switch over between a cluster and its standby under load and faults, and then force promotions
    ///
    /// Exit codes: 0 no anomaly was found, 1 an anomaly was found, 2 an error, 3 gave up.
    Standby(standby::Options),
    /// Check recorded histories
    Check(Check),
    /// List the faults and planned changes
    Faults,
    /// Print the history of a simulated store, for testing checkers
    Simulate {
        #[command(flatten)]
        shape: Shape,
        /// Random seed for the history
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
}

#[derive(clap::Args)]
pub(crate) struct Check {
    /// Histories in JSON lines
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Judge by this promise instead of the recorded one
    #[arg(long, value_enum)]
    promise: Option<Promise>,
    /// Maximum number of search steps per register before giving up
    #[arg(long, default_value_t = STEPS_DEFAULT)]
    steps: u64,
    /// Write the report and the EDN files of one history into this directory
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print one JSON object for each history
    #[arg(long)]
    json: bool,
}

pub(crate) fn execute(command: Command) -> ExitCode {
    let ended = match command {
        Command::Run(flags) => on_runtime(async |interrupt| run(&flags, &interrupt).await),
        Command::Soak { series, flags } => {
            on_runtime(async |interrupt| soak(&flags, series, &interrupt).await)
        }
        Command::Standby(options) => on_runtime(async |interrupt| standby::run(&options, &interrupt).await),
        Command::Check(flags) => check(&flags),
        Command::Faults => {
            for kind in Kind::value_variants().iter().filter_map(Kind::to_possible_value) {
                println!(
                    "{:<16} {}",
                    kind.get_name(),
                    kind.get_help().map(ToString::to_string).unwrap_or_default()
                );
            }
            Ok(Verdict::Ok)
        }
        Command::Simulate { shape, seed } => {
            let written = synthetic::history(&shape, seed).write(BufWriter::new(io::stdout()));
            written.map(|()| Verdict::Ok).map_err(|why| why.to_string())
        }
    };
    ExitCode::from(ended.map(Verdict::exit_code).unwrap_or_else(|why| {
        eprintln!("capstan-jepsen: {why}");
        ERROR
    }))
}

/// The first signal interrupts the work. The second ends this process, and the recording process then ends
/// too.
fn on_runtime(work: impl AsyncFnOnce(Interrupt) -> Result<Verdict, String>) -> Result<Verdict, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.map_err(|why| why.to_string())?.block_on(async {
        let (sender, receiver) = tokio::sync::watch::channel(false);
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            let (mut signals, sender) = (signal(kind).map_err(|why| why.to_string())?, sender.clone());
            tokio::spawn(async move {
                while signals.recv().await.is_some() {
                    if sender.send_replace(true) {
                        std::process::exit(ERROR.into());
                    }
                    eprintln!("stopping; a second Ctrl-C does not wait for the report");
                    // `timeout` sends its signal twice, to the process and to its group.
                    tokio::time::sleep(Duration::from_millis(500)).await;
                    let _ = tokio::time::timeout(Duration::ZERO, signals.recv()).await;
                }
            });
        }
        if std::env::var_os(RECORDER).is_some() {
            std::thread::spawn(move || {
                let _ = io::copy(&mut io::stdin(), &mut io::sink());
                sender.send_replace(true);
            });
        }
        work(Interrupt(receiver)).await
    })
}

fn about(path: &Path) -> impl Fn(io::Error) -> String {
    move |why| format!("{}: {why}", path.display())
}

pub(crate) fn seed_and_dir(flags: &Flags) -> Result<(u64, PathBuf), String> {
    flags.validate()?;
    let seed = flags.seed.unwrap_or_else(|| RealRandom.u64() >> 32);
    let dir = flags.out.clone().unwrap_or_else(|| format!("jepsen-{seed}").into());
    Ok((seed, create_empty_dir(&dir)?))
}

/// Creates the directory of a run, and returns its absolute path.
pub(crate) fn create_empty_dir(dir: &Path) -> Result<PathBuf, String> {
    // The recording process finds its own log there.
    let is_recorder = std::env::var_os(RECORDER).is_some();
    if !is_recorder && fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some()) {
        return Err(format!(
            "{} is not empty; remove it, or name another directory with --out",
            dir.display()
        ));
    }
    fs::create_dir_all(dir).map_err(about(dir))?;
    fs::canonicalize(dir).map_err(about(dir))
}

async fn run(flags: &Flags, interrupt: &Interrupt) -> Result<Verdict, String> {
    let (seed, dir) = seed_and_dir(flags)?;
    if std::env::var_os(RECORDER).is_some() {
        let mut history = trial::record(flags, seed, &dir.join("hosts"), interrupt).await?;
        history.run.command =
            format!("capstan-jepsen {}", flags::quoted(&flags::with_seed(std::env::args().skip(2), seed)));
        let file = dir.join(HISTORY_FILE);
        File::create(&file).and_then(|to| history.write(BufWriter::new(to))).map_err(about(&file))?;
        return Ok(Verdict::Ok);
    }
    let history = record(flags, seed, &dir, Progress::Terminal, interrupt).await?;
    write_edn(&history, &dir)?;
    let judgement = judge(&history, STEPS_DEFAULT);
    print!("{judgement}");
    println!("{:<11}{}", "report", write_report(&judgement, &dir)?.display());
    Ok(judgement.verdict)
}

/// Where the recording process writes its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Terminal,
    File,
}

/// Has another process of this program record a run, in namespaces of its own if it is to have them.
pub(crate) async fn record(
    flags: &Flags,
    seed: u64,
    dir: &Path,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<History, String> {
    let own = std::env::current_exe().map_err(|why| why.to_string())?;
    let wants_namespaces = match flags.hosts {
        Hosts::Auto => flags.nodes.is_empty() && rustix::process::geteuid().is_root(),
        Hosts::Namespaces => true,
        Hosts::Loopback => false,
    };
    // On loopback it must outlive this process for a moment, to kill a server that is paused.
    let mut command = std::process::Command::new(&own);
    match wants_namespaces.then(hosts::unavailable) {
        Some(None) => command = hosts::isolated(&own),
        Some(Some(why)) if flags.hosts == Hosts::Namespaces => return Err(why),
        Some(Some(why)) => eprintln!("the servers run on loopback, because {why}"),
        None => {}
    }
    // In a process group of its own, Ctrl-C does not reach it or the servers; closing its input stops it in
    // order.
    command.args(flags::with_seed(std::env::args().skip(2), seed)).arg("--out").arg(dir);
    command.env(RECORDER, "1").stdin(Stdio::piped()).process_group(0);
    if progress == Progress::File {
        let log = fs::create_dir_all(dir).and_then(|()| File::create(dir.join("progress.log")));
        command.stderr(log.map_err(about(dir))?);
    }
    let mut child = tokio::process::Command::from(command)
        .spawn()
        .map_err(|why| format!("the recording process cannot be started: {why}"))?;
    let input = child.stdin.take();
    tokio::select! {
        biased;
        _ = child.wait() => {}
        () = interrupt.wait() => {}
    }
    drop(input);
    match child.wait().await.map_err(|why| why.to_string())?.success() {
        true => read(&dir.join(HISTORY_FILE)),
        false => Err(format!("the run with seed {seed} has no history; its files are in {}", dir.display())),
    }
}

fn read(file: &Path) -> Result<History, String> {
    History::read(BufReader::new(File::open(file).map_err(about(file))?))
        .map_err(|why| format!("{}: {why}", file.display()))
}

pub(crate) fn write_report(judgement: &Judgement<'_>, dir: &Path) -> Result<PathBuf, String> {
    let report = dir.join("report.html");
    fs::write(&report, html::render(judgement)).map_err(about(&report))?;
    Ok(report)
}

pub(crate) fn write_edn(history: &History, dir: &Path) -> Result<(), String> {
    let dir = dir.join("edn");
    fs::create_dir_all(&dir).map_err(about(&dir))?;
    edn::files(history)
        .into_iter()
        .try_for_each(|(name, text)| fs::write(dir.join(name), text))
        .map_err(about(&dir))
}

/// Returns the worst verdict.
fn check(flags: &Check) -> Result<Verdict, String> {
    if flags.out.is_some() && flags.files.len() > 1 {
        return Err("--out takes the report of one history; name only one file".to_owned());
    }
    let mut worst = Verdict::Ok;
    for file in &flags.files {
        let mut history = read(file)?;
        history.run.promise = flags.promise.unwrap_or(history.run.promise);
        let start = RealClock.boot();
        let judgement = judge(&history, flags.steps);
        let took = RealClock.boot().since(start);
        if flags.json {
            let groups = judgement.groups.iter().map(|group| {
                serde_json::json!({ "name": group.smallest.name, "count": group.count, "allowed": group.allowed_by.is_some() })
            });
            let line = serde_json::json!({
                "file": file.display().to_string(),
                "verdict": judgement.verdict,
                "anomalies": groups.collect::<Vec<_>>(),
                "gave_up": judgement.undecided,
                "check_seconds": took.as_secs_f64(),
            });
            println!("{line}");
        } else {
            println!("{judgement}{:<11}{}", "history", file.display());
        }
        if let Some(dir) = &flags.out {
            write_edn(&history, dir)?;
            write_report(&judgement, dir)?;
        }
        worst = worst.max(judgement.verdict);
    }
    Ok(worst)
}
