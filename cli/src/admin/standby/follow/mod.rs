//! `capstan standby follow`: checks both clusters, pairs them, and shows the progress of the first copy.
//!
//! The source commits its side first. If the subcommand is interrupted before the standby's commit, the next
//! run finds the source paired with this cluster, and continues.

mod decide;

use super::ask::{self, Peer};
use super::{POLL_INTERVAL, commit, finish, side};
use crate::admin::client::{AskError, Client, Inspector, NoAnswer};
use crate::admin::view::View;
use crate::admin::{change, prompt};
use crate::args::standby::{FollowArgs, StandbyArgs};
use crate::output::{Code, Ended};
use crate::progress::{Meter, StatusLines};
use capstan_proto::env::Env;
use capstan_proto::ids::NodeId;
use capstan_proto::pairing::PairRole;
use capstan_proto::rpc::v1::{self, pairing_change::Change, peer_question::Request};
use capstan_proto::slot::SLOTS;
use decide::Start;
use std::time::Duration;

/// For how many polls a new cluster may take to reach the newest feature level.
const LEVEL_POLLS_MAX: usize = 50;
/// How often the primaries are asked for their trouble during the first copy.
const TROUBLE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a standby that has a copy already gets to open its links again.
const LINKS_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of the checks of both clusters.
struct Checked {
    view: View,
    source: Peer,
    start: Start,
    /// A sentence for each replica that could not be checked.
    unchecked: Vec<String>,
}

impl Checked {
    /// Returns what the operator confirms: the consequences, and the source's count of losses.
    fn consent_terms(&self) -> (Vec<String>, Option<u64>) {
        (decide::consequences(&self.view, self.start), self.source.pairing.as_ref().map(|it| it.losses))
    }
}

/// Names the primaries that will erase their keys instead of setting them aside.
async fn warn_of_erasure(inspector: &Inspector, view: &View, lines: &mut StatusLines) {
    const SETTING: &str = "set-aside";
    let question = v1::SettingsQuestion { names: vec![SETTING.to_owned()] };
    for (node, answer) in inspector.ask_each(ask::primaries(view), question).await {
        if answer.is_ok_and(|answer| answer.settings.iter().any(|it| it.name == SETTING && it.value == "no"))
        {
            let address = view.address(node);
            lines.warn(&format!(
                "{SETTING} is off on {address}, so its keys will be erased: take a backup first"
            ));
        }
    }
}

pub(super) async fn run(mut client: Client, flags: &FollowArgs, args: &StandbyArgs) -> Result<Ended, Ended> {
    let (steps, json, address) = (args.confirm_options(), args.options.json, flags.source.as_str());
    let mut checked = check(&mut client, address).await?;
    let (mut lines, consequences) =
        (StatusLines::new(json), decide::consequences(&checked.view, checked.start));
    lines.print(checked.start.sentence());
    checked.unchecked.iter().chain(&consequences).for_each(|line| lines.print(line));
    if matches!(checked.start, Start::Rejoin | Start::AcceptRollback) {
        warn_of_erasure(&client.inspector().await?, &checked.view, &mut lines).await;
    }
    let said = format!("this cluster follows {address}, and refuses writes");
    if steps.dry_run {
        let parts = Vec::from_iter([said].into_iter().chain(consequences.into_iter().filter(|_| json)));
        return Ok(change::print_dry_run(&parts.join("; "), json));
    }
    if !consequences.is_empty() && !steps.yes {
        prompt::confirm(steps, &format!("Follow {address}?")).await?;
        let confirmed = std::mem::replace(&mut checked, check(&mut client, address).await?);
        if confirmed.consent_terms() != checked.consent_terms() {
            return Err(Ended::refused(
                "nothing was done: a cluster has changed since this was shown; try again",
            ));
        }
    }
    let inspector = client.inspector().await?;
    let Checked { view, source, start, .. } = checked;
    let source = if start == Start::Pair { accept(&inspector, &view, address).await? } else { source };
    let theirs =
        source.pairing.ok_or_else(|| Ended::refused("the source has ended the pairing; try again"))?;
    let follow = v1::Follow {
        pair: theirs.generation.pair,
        generation: theirs.generation.number,
        addresses: decide::addresses(address, &source.summary),
        source_group: source.summary.group,
        losses: theirs.losses,
        attempt: theirs.attempt,
        descent: source.summary.descent,
        accepts_rollback: start == Start::AcceptRollback,
    };
    let own = view.topology.pairing.as_ref().map(|pairing| pairing.generation);
    commit(&mut client, own, Change::Follow(follow)).await?;
    if flags.no_wait {
        let view = View::fetch(&mut client).await?;
        return finish(&mut client, &view, &format!("{said}; `capstan standby` shows the progress"), json)
            .await;
    }
    lines.print(&said);
    let view = wait_for_copy(&mut client, &inspector, Duration::from_secs(flags.wait), json).await?;
    if start == Start::Continue {
        // The copy may be old, because a link has ended since.
        wait_for_links(&mut client, &inspector, Duration::from_secs(flags.wait).min(LINKS_TIMEOUT)).await?;
    }
    let said = match start {
        Start::AcceptLoss => {
            "the standby serves its old data until it is replaced; `capstan standby` shows the lag"
        }
        Start::Pair | Start::Continue | Start::AcceptRollback | Start::Rejoin => {
            "the standby has a copy of all slots"
        }
    };
    finish(&mut client, &view, said, json).await
}

/// Checks both clusters, and changes neither. Every member of a shard calls the source, because any of them
/// can become a primary.
async fn check(client: &mut Client, address: &str) -> Result<Checked, Ended> {
    let refused = |why: String| Ended::refused(format!("nothing was changed: {why}"));
    let mut view = View::fetch(client).await?;
    for _ in 0..LEVEL_POLLS_MAX {
        if !view.awaits_newest_level() {
            break;
        }
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
        view = View::fetch(client).await?;
    }
    decide::check_own(&view).map_err(refused)?;
    let inspector = client.inspector().await?;
    let members: Vec<NodeId> =
        view.topology.nodes.values().filter(|node| node.shard.is_some()).map(|node| node.id).collect();
    let question = v1::PeerQuestion { address: address.to_owned(), request: Some(Request::Check(true)) };
    let (mut source, mut failure, mut unchecked) = (None, None, Vec::new());
    for (node, answer) in inspector.ask_each(members.clone(), question).await {
        let caller = view.address(node);
        match answer {
            Ok(answer) => {
                let peer = Peer::read(&caller, answer).map_err(refused)?;
                if !peer.failure.is_empty() {
                    failure = Some(ask::cannot_call(&caller, &peer.failure));
                }
                source = Some(peer);
            }
            Err(denied @ NoAnswer::Denied(_)) => return Err(Ended::refused(denied)),
            Err(why @ NoAnswer::NotConnected) if view.topology.led_by(node).is_none() => {
                unchecked.push(format!("warning: the replica {caller} was not checked: {why}"));
            }
            Err(why) => return Err(refused(ask::cannot_call(&caller, &why.to_string()))),
        }
    }
    let source = source.ok_or_else(|| refused("no node of this cluster has answered".to_owned()))?;
    let start = decide::decide(&view, &ask::answers(&inspector, members).await, &source).map_err(refused)?;
    // An unsuitable source is reported before a failed call, because repairing the call would not help then.
    match failure {
        Some(why) => Err(refused(why)),
        None => Ok(Checked { view, source, start, unchecked }),
    }
}

/// Makes the source commit this cluster as its standby, and returns the source's state after that.
async fn accept(inspector: &Inspector, view: &View, address: &str) -> Result<Peer, Ended> {
    let mut id = [0; 8];
    Env::real().random.fill(&mut id);
    let request = Request::AcceptStandby(u64::from_le_bytes(id).max(1));
    let source = ask::call(inspector, view, address, Some(request)).await?.map_err(|why| Ended::Failure {
        code: Code::Unknown,
        message: format!(
            "the source has not confirmed this cluster as its standby: {why}. Run the command again"
        ),
    })?;
    let is_accepted = source
        .pairing
        .as_ref()
        .is_some_and(|theirs| theirs.role.is_source() && Some(theirs.peer_group) == view.topology.group);
    match is_accepted {
        true => Ok(source),
        false => Err(Ended::refused(format!("the source has not accepted this standby: {}", source.failure))),
    }
}

/// Waits until nothing keeps the standby from following. Fails with the reasons after `limit`.
async fn wait_for_links(client: &mut Client, inspector: &Inspector, limit: Duration) -> Result<(), Ended> {
    let clock = Env::real().clock;
    let deadline = clock.boot().after(limit);
    loop {
        let view = View::fetch(client).await?;
        let report = ask::report(inspector, &view).await;
        if let Some(stop) = report.stop {
            return Err(Ended::refused(stop.with_advice()));
        }
        let mut problems = report.problems();
        let unlinked = report.primaries_without_link.iter();
        problems.extend(unlinked.map(|node| format!("node {} has opened no link", view.address(*node))));
        if problems.is_empty() {
            return Ok(());
        }
        if clock.boot() >= deadline {
            let message = format!("the standby has a copy, but does not follow yet: {}", problems.join("; "));
            return Err(Ended::Failure { code: Code::Unknown, message });
        }
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
    }
}

/// Waits until no slot is uncopied, also through outages of the meta group.
async fn wait_for_copy(
    client: &mut Client,
    inspector: &Inspector,
    limit: Duration,
    json: bool,
) -> Result<View, Ended> {
    let (clock, mut lines) = (Env::real().clock, StatusLines::new(json));
    let mut meter = Meter::new("copying", SLOTS.into(), json);
    let (deadline, mut ask_at) = (clock.boot().after(limit), clock.boot().after(TROUBLE_INTERVAL));
    while clock.boot() < deadline {
        let view = match View::fetch(client).await {
            Ok(view) => view,
            Err(refusal @ AskError::Refused(_)) => return Err(refusal.into()),
            Err(error) => {
                lines.print(&error.to_string());
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let standby = view.topology.pairing.as_deref().filter(|pairing| pairing.role == PairRole::Standby);
        let uncopied = standby.map(side::uncopied_slots).ok_or_else(|| {
            Ended::refused(
                "the copy has ended, because this cluster is no longer a standby: see `capstan history`",
            )
        })?;
        if uncopied == 0 {
            return Ok(view);
        }
        let copied = u32::from(SLOTS).saturating_sub(uncopied);
        meter.show(copied.into(), format!("copied {copied} of {SLOTS} slots"));
        if clock.boot() >= ask_at {
            let report = ask::report(inspector, &view).await;
            if let Some(stop) = report.stop {
                return Err(Ended::refused(stop.with_advice()));
            }
            report.problems().iter().take(1).for_each(|problem| lines.print(problem));
            ask_at = clock.boot().after(TROUBLE_INTERVAL);
        }
        tokio::time::sleep(view.poll_delay(POLL_INTERVAL)).await;
    }
    let message = "the first copy is not complete yet, and continues; `capstan standby` shows it".to_owned();
    Err(Ended::Failure { code: Code::Unknown, message })
}
