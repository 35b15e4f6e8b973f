//! The console's actions. Each is a subcommand: its command line is built here, parsed as if it had been
//! typed, and run in this process with its output captured. `--dry-run` gives the plan.

use crate::admin::client::Client;
use crate::admin::maintenance::{drain, failover};
use crate::admin::scaling::{autopilot, rebalance};
use crate::admin::view::View;
use crate::admin::{interrupt, names, prompt};
use crate::args::maintenance::MaintenanceCommand;
use crate::args::scaling::ScalingCommand;
use crate::args::{AdminCommand, Cli, Command};
use crate::output::{self, Ended};
use capstan_proto::env::{Clock, RealClock};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1::{self, past_request::At};
use clap::Parser;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;

/// The number of actions whose output is kept, and the number that may run at once.
const JOBS_KEPT_MAX: usize = 32;
const JOBS_RUNNING_MAX: usize = 4;
/// The maximum number of lines that are kept of one output. Later lines replace the oldest.
const LINES_MAX: usize = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verb {
    Failover,
    Drain,
    EndDrain,
    Rebalance,
    PauseAutopilot,
    ResumeAutopilot,
}

/// An action as a link or a form names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Action {
    pub(super) verb: Verb,
    pub(super) shard: Option<u32>,
    /// The id of the node to promote or to drain.
    pub(super) node: Option<String>,
    /// The host whose nodes to drain.
    pub(super) host: Option<String>,
}

impl Action {
    pub(super) const fn new(verb: Verb) -> Self {
        Self { verb, shard: None, node: None, host: None }
    }

    /// Returns the action's title and its command line. Every word is checked against `view`, and needs no
    /// quotes in a shell.
    fn command(&self, view: &View) -> Result<(String, Vec<String>), String> {
        let node = self.node.as_deref().map(|id| node_word(view, id)).transpose()?;
        let target = || node.clone().map_or_else(|| host_word(view, self.host.as_deref()), Ok);
        let (title, line) = match self.verb {
            Verb::Failover => {
                let shard = self.shard.ok_or("A failover needs a shard.")?;
                let to = node.map(|node| format!(" --to {node}")).unwrap_or_default();
                (format!("Fail over shard {shard}"), format!("failover {shard}{to}"))
            }
            Verb::Drain => (format!("Drain {}", target()?), format!("drain {}", target()?)),
            Verb::EndDrain => {
                (format!("End the drain of {}", target()?), format!("drain {} --end", target()?))
            }
            Verb::Rebalance => ("Rebalance the slots".to_owned(), "rebalance".to_owned()),
            Verb::PauseAutopilot => ("Pause autopilot".to_owned(), "autopilot pause".to_owned()),
            Verb::ResumeAutopilot => ("Resume autopilot".to_owned(), "autopilot resume".to_owned()),
        };
        Ok((title, ["capstan"].into_iter().chain(line.split(' ')).map(str::to_owned).collect()))
    }
}

fn is_plain(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_alphanumeric())
        && word.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_:".contains(letter))
}

fn host_word(view: &View, host: Option<&str>) -> Result<String, &'static str> {
    let is_known = |host: &&str| view.topology.nodes.values().any(|node| node.domain().host == *host);
    match host.filter(is_known) {
        Some(host) if is_plain(host) => Ok(host.to_owned()),
        Some(_) => Err("The host's name cannot be used in a command. Choose its nodes one by one."),
        None => Err("There is no such host."),
    }
}

/// Returns the word that names the node with this id: its address if that is plain and unique, or else its
/// id.
fn node_word(view: &View, id: &str) -> Result<String, &'static str> {
    let id = id
        .parse()
        .ok()
        .filter(|id: &NodeId| view.topology.nodes.contains_key(id))
        .ok_or("There is no such node.")?;
    let address = view.address(id);
    let is_unique = view.topology.nodes.values().filter(|node| names::is_named(node, &address)).count() == 1;
    Ok(if is_unique && is_plain(&address) { address } else { id.to_string() })
}

/// A subcommand that runs or has run, and what it has printed.
#[derive(Debug, Clone)]
pub(super) struct Transcript {
    pub(super) title: String,
    pub(super) words: Vec<String>,
    pub(super) lines: VecDeque<String>,
    /// `None` while the subcommand runs.
    pub(super) ended: Option<Ended>,
}

/// The result of a dry run.
pub(super) struct Plan {
    pub(super) transcript: Transcript,
    /// The index of the cluster state from just before the plan was made.
    pub(super) index: u64,
}

/// A subcommand's transcript, and the signal that interrupts it.
struct Job {
    transcript: Mutex<Transcript>,
    interrupted: Notify,
}

impl Job {
    fn new(title: String, words: Vec<String>) -> Arc<Self> {
        let transcript = Transcript { title, words, lines: VecDeque::new(), ended: None };
        Arc::new(Self { transcript: Mutex::new(transcript), interrupted: Notify::new() })
    }

    /// Runs the subcommand with one more `flag`.
    async fn run(self: Arc<Self>, client: Client, flag: &'static str) {
        let (printer, words) = (Arc::clone(&self), self.transcript.lock().words.clone());
        let print = move |text: &str| {
            let lines = &mut printer.transcript.lock().lines;
            lines.extend(text.split('\n').map(str::to_owned));
            lines.drain(..lines.len().saturating_sub(LINES_MAX));
        };
        let ended = match Cli::try_parse_from(words.iter().map(String::as_str).chain([flag])) {
            Ok(Cli { command: Command::Admin(command), .. }) => {
                let if_interrupted = interrupt::result_if_interrupted(&command, RealClock.wall());
                tokio::select! {
                    biased;
                    () = self.interrupted.notified() => if_interrupted,
                    ended = output::capture(print, dispatch(client, command)) => ended.unwrap_or_else(|ended| ended),
                }
            }
            Ok(_) => Ended::usage(NOT_AN_ACTION),
            Err(error) => Ended::usage(error),
        };
        self.transcript.lock().ended = Some(ended);
    }
}

const NOT_AN_ACTION: &str = "the console does not run this subcommand";

async fn dispatch(client: Client, command: AdminCommand) -> Result<Ended, Ended> {
    match command {
        AdminCommand::Maintenance(MaintenanceCommand::Failover(args)) => failover::run(client, args).await,
        AdminCommand::Maintenance(MaintenanceCommand::Drain(args)) => drain::run(client, args).await,
        AdminCommand::Scaling(ScalingCommand::Rebalance(args)) => rebalance::run(client, args).await,
        AdminCommand::Scaling(ScalingCommand::Autopilot(args)) => autopilot::run(client, args).await,
        AdminCommand::Monitoring(_)
        | AdminCommand::Maintenance(_)
        | AdminCommand::Scaling(_)
        | AdminCommand::Recovery(_) => Err(Ended::usage(NOT_AN_ACTION)),
    }
}

/// Makes the plan of `action`. Fails with a message if the action is invalid, or the state cannot be read.
pub(super) async fn plan(mut client: Client, action: &Action) -> Result<Plan, String> {
    let view = View::fetch(&mut client).await.map_err(|why| why.to_string())?;
    let (title, words) = action.command(&view)?;
    let job = Job::new(title, words);
    // The futures of subcommands are not `Send`, unlike those of requests.
    tokio::task::spawn_local(Arc::clone(&job).run(client, "--dry-run"))
        .await
        .map_err(|why| why.to_string())?;
    let transcript = job.transcript.lock().clone();
    Ok(Plan { transcript, index: view.topology.version.index })
}

/// Returns whether the plan that was made of `action` at `index` also holds in the state `now`.
async fn is_plan_current(
    client: &mut Client,
    action: &Action,
    index: u64,
    now: &View,
) -> Result<bool, String> {
    // A pause is most needed while autopilot keeps changing the cluster.
    if now.topology.version.index == index || action.verb == Verb::PauseAutopilot {
        return Ok(true);
    }
    let request = v1::PastRequest { at: Some(At::Index(index)), linearizable: true };
    let rows = client.past(request).await.map_err(|why| why.to_string())?.rows;
    let then = View::read(v1::StateReply { rows, ..Default::default() }).map_err(|why| why.to_string())?;
    let count_on_host = |view: &View| {
        view.topology.nodes.values().filter(|node| action.host.as_deref() == Some(node.domain().host)).count()
    };
    let has_same_aim = then.topology.autopilot.revision == now.topology.autopilot.revision;
    Ok(prompt::is_as_planned(&then.topology, &now.topology)
        && has_same_aim
        && count_on_host(&then) == count_on_host(now))
}

/// The actions that were last started here, by number.
#[derive(Default)]
pub(super) struct Jobs(Mutex<VecDeque<(u64, Arc<Job>)>>);

impl Jobs {
    /// Starts `action`, unless the cluster has changed since its plan was made at `index`. Returns its
    /// number.
    pub(super) async fn start(&self, mut client: Client, action: &Action, index: u64) -> Result<u64, String> {
        let view = View::fetch(&mut client).await.map_err(|why| why.to_string())?;
        let (title, words) = action.command(&view)?;
        let is_current = is_plan_current(&mut client, action, index, &view).await?;
        let mut jobs = self.0.lock();
        let running = Vec::from_iter(jobs.iter().filter(|(_, job)| job.transcript.lock().ended.is_none()));
        // The form may have been sent twice, and then the first request has changed the cluster.
        if let Some((number, _)) = running.iter().find(|(_, job)| job.transcript.lock().words == words) {
            return Ok(*number);
        }
        if !is_current {
            return Err("the cluster has changed since the plan was shown".to_owned());
        }
        if running.len() >= JOBS_RUNNING_MAX {
            return Err(format!("{JOBS_RUNNING_MAX} actions are running: wait until one has ended"));
        }
        if jobs.len() >= JOBS_KEPT_MAX {
            let oldest_ended = jobs.iter().position(|(_, job)| job.transcript.lock().ended.is_some());
            oldest_ended.and_then(|at| jobs.remove(at));
        }
        // Numbers from the clock are not used again after a restart.
        let number = RealClock.wall().0.max(jobs.back().map_or(0, |(last, _)| last + 1));
        let job = Job::new(title, words);
        jobs.push_back((number, Arc::clone(&job)));
        tokio::task::spawn_local(job.run(client, "--yes"));
        Ok(number)
    }

    fn get(&self, number: u64) -> Option<Arc<Job>> {
        self.0.lock().iter().find(|(other, _)| *other == number).map(|(_, job)| Arc::clone(job))
    }

    pub(super) fn transcript(&self, number: u64) -> Option<Transcript> {
        Some(self.get(number)?.transcript.lock().clone())
    }

    /// Interrupts an action, as Ctrl-C interrupts its subcommand.
    pub(super) fn interrupt(&self, number: u64) {
        self.get(number).iter().for_each(|job| job.interrupted.notify_one());
    }

    /// Returns the number and the title of each action that is running.
    pub(super) fn running(&self) -> Vec<(u64, String)> {
        let title = |job: &Job| {
            Some(job.transcript.lock()).filter(|it| it.ended.is_none()).map(|it| it.title.clone())
        };
        self.0.lock().iter().filter_map(|(number, job)| Some((*number, title(job)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, node, well};

    #[test]
    fn command_line_has_only_words_that_a_shell_reads_as_they_are() {
        let line = |view: &View, action: &Action| action.command(view).map(|(_, words)| words.join(" "));
        let promote =
            Action { shard: Some(1), node: Some(REPLICA.to_string()), ..Action::new(Verb::Failover) };
        let drain = |host: &str| Action { host: Some(host.to_owned()), ..Action::new(Verb::Drain) };
        let mut view = well();
        assert_eq!(line(&view, &promote).unwrap(), "capstan failover 1 --to 127.0.0.1:7002");
        assert_eq!(line(&view, &drain("127.0.0.1")).unwrap(), "capstan drain 127.0.0.1");
        assert!(line(&view, &drain("other.example")).is_err());
        for hostile in ["--force", "a --end", "$(reboot)", "a\nb"] {
            node(&mut view, REPLICA).addresses.ip = hostile.to_owned();
            assert_eq!(line(&view, &promote).unwrap(), format!("capstan failover 1 --to {REPLICA}"));
            assert!(line(&view, &drain(hostile)).is_err(), "{hostile}");
        }
    }
}
