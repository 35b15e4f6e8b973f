//! `capstan meta ...`: lists, adds, removes, replaces and moves meta servers, and transfers leadership.

use crate::admin::change::{author, begin_request, print_dry_run, request_id};
use crate::admin::client::{QUORUM_REMEDY, connect};
use crate::admin::labels;
use crate::admin::stale::{self, Stale};
use crate::admin::view::DISK_STALL_MS;
use crate::args::maintenance::{MembersArgs, MembersChange, MoveArgs, TransferArgs};
use crate::args::options::host_and_port;
use crate::output::{self, Ended};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::change_members_request::Change;
use serde::Serialize;
use std::time::Duration;

/// How often to check for the new leader after a leadership transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of polls after a leadership transfer, enough for the new leader to reach its quorum.
const POLLS_MAX: u32 = 40;
const ADDRESSES_ADVICE: &str = "a data node looks for a new meta leader only at the addresses in its --meta. If the \
    addresses of the group have changed, update --meta everywhere, and restart the nodes one at a time";

#[derive(Serialize)]
struct MemberEntry {
    id: u64,
    address: String,
    /// `voter`, or `learner` while it copies the state.
    part: &'static str,
    leader: bool,
    reachable: bool,
    applied: u64,
    /// The number of Raft log entries by which it trails the leader.
    lag: u64,
    /// How long its disk has been stalled.
    disk_hangs_ms: u64,
    software: String,
    zone: String,
    physical_host: String,
}

#[derive(Serialize)]
struct Members {
    group: String,
    leader: u64,
    term: u64,
    commit: u64,
    quorum: bool,
    answered_by: u64,
    members: Vec<MemberEntry>,
}

pub(super) async fn run(args: MembersArgs) -> Result<Ended, Ended> {
    let mut client =
        if args.change.is_some() { connect(&args.options)? } else { stale::connect(&args.options)? };
    let mut reply = match args.change {
        None => client.group().await?,
        Some(change) if args.step.dry_run => {
            client.require_quorum().await?;
            let said = preview(&change, &client.group().await?.members).map_err(Ended::refused)?;
            return to_wire(change).map(|_| print_dry_run(&said, args.options.json));
        }
        Some(change) => {
            let (change, given) = to_wire(change)?;
            let request = begin_request(&mut client, given).await?;
            let reply = client.change_members(request, &author(), change).await?;
            crate::logging::error(ADDRESSES_ADVICE);
            // A leader of release 0.3.0 that has removed itself answers before the next one is elected.
            if reply.quorum { reply } else { client.group().await.unwrap_or(reply) }
        }
    };
    client.confirm_lag(&mut reply).await;
    print(reply, args.options.json);
    Ok(Ended::Success)
}

/// Transfers leadership to another meta server, then prints the members.
pub(super) async fn transfer(args: TransferArgs) -> Result<Ended, Ended> {
    let mut client = connect(&args.options)?;
    client.require_quorum().await?;
    let v1::MembersReply { leader: before, members, .. } = client.group().await?;
    if args.step.dry_run {
        let able =
            |it: &&v1::Member| it.voter && it.reachable && args.to.map_or(it.id != before, |to| it.id == to);
        let candidates: Vec<String> =
            members.iter().filter(able).map(|member| member.id.to_string()).collect();
        return match candidates.is_empty() {
            true => Err(Ended::refused(
                "no matching meta server is a reachable voter: see `capstan meta members`",
            )),
            false => Ok(print_dry_run(
                &format!("meta server {} becomes the leader", candidates.join(" or ")),
                args.options.json,
            )),
        };
    }
    let change = Change::Lead(args.to.unwrap_or_default());
    let mut reply = client.change_members(request_id(None), &author(), change).await?;
    for _ in 0..POLLS_MAX {
        if check_transfer(&reply, before, args.to).is_ok() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        reply = client.members().await?;
    }
    check_transfer(&reply, before, args.to).map_err(Ended::refused)?;
    client.confirm_lag(&mut reply).await;
    print(reply, args.options.json);
    Ok(Ended::Success)
}

/// Checks that server `to` leads `group`, or for `None` any server other than `before`.
fn check_transfer(group: &v1::MembersReply, before: u64, to: Option<u64>) -> Result<(), String> {
    let leader = group.leader;
    match to {
        _ if !group.quorum => {
            Err("no leader has emerged from the transfer yet: see `capstan meta members`".to_owned())
        }
        Some(to) if to != leader => Err(format!("meta server {leader} leads instead of {to}: try again")),
        None if leader == before => Err(format!("meta server {leader} still leads: try again")),
        Some(_) | None => Ok(()),
    }
}

/// Records a meta server's new address in the group.
pub(super) async fn relocate(args: MoveArgs) -> Result<Ended, Ended> {
    host_and_port(&args.address).map_err(Ended::usage)?;
    let mut client = connect(&args.options)?;
    client.require_quorum().await?;
    let members = client.members().await?.members;
    let meant = |member: &&v1::Member| member.address == args.server || member.id.to_string() == args.server;
    let Some(member) = members.iter().find(meant) else {
        let why = format!("there is no meta server {}: see `capstan meta members`", args.server);
        return Err(Ended::refused(why));
    };
    if args.step.dry_run {
        let said =
            format!("meta server {} is reached at {} instead of {}", member.id, args.address, member.address);
        return Ok(print_dry_run(&said, args.options.json));
    }
    let change = Change::Moved(v1::MovedMember { id: member.id, address: args.address });
    let mut reply = client.change_members(request_id(None), &author(), change).await?;
    client.confirm_lag(&mut reply).await;
    print(reply, args.options.json);
    Ok(Ended::Success)
}

/// Describes, for a dry run, what `change` would do to `members`.
fn preview(change: &MembersChange, members: &[v1::Member]) -> Result<String, String> {
    let leaves = |id: &u64| match members.iter().find(|member| member.id == *id) {
        Some(member) => Ok(format!("meta server {id} at {} leaves the group", member.address)),
        None => Err(format!("there is no meta server {id}: see `capstan meta members`")),
    };
    let joins = |id, address| format!("meta server {id} at {address} joins the group");
    Ok(match change {
        MembersChange::Add { id, address, .. } => joins(id, address),
        MembersChange::Remove { id, .. } => {
            let said = leaves(id)?;
            check_remaining_voters(members, *id)?;
            said
        }
        MembersChange::Replace { old, id, address, .. } => {
            format!("{}; {}", joins(id, address), leaves(old)?)
        }
    })
}

/// Checks that a majority of the voters other than `removed` is reachable, as the leader does.
fn check_remaining_voters(members: &[v1::Member], removed: u64) -> Result<(), String> {
    let remaining = members.iter().filter(|member| member.voter && member.id != removed);
    match (remaining.clone().count(), remaining.filter(|member| member.reachable).count()) {
        (0, _) => Err("the last meta server cannot be removed".to_owned()),
        (voters, reachable) if reachable * 2 <= voters => Err(format!(
            "of the {voters} voters that would remain only {reachable} are reachable, which is not a majority: \
             bring them back first"
        )),
        _ => Ok(()),
    }
}

fn to_wire(change: MembersChange) -> Result<(Change, Option<capstan_proto::ids::RequestId>), Ended> {
    let fresh = |id, address: String| -> Result<v1::Member, Ended> {
        host_and_port(&address).map_err(Ended::usage)?;
        if id == 0 {
            return Err(Ended::usage("a meta server's id must be at least 1"));
        }
        Ok(v1::Member { id, address, ..v1::Member::default() })
    };
    Ok(match change {
        MembersChange::Add { id, address, request_id } => (Change::Add(fresh(id, address)?), request_id),
        MembersChange::Remove { id, request_id } => (Change::Remove(id), request_id),
        MembersChange::Replace { old, id, address, request_id } => {
            let fresh = Some(fresh(id, address)?);
            (Change::Replace(v1::ReplaceMember { old, fresh }), request_id)
        }
    })
}

fn print(reply: v1::MembersReply, json: bool) {
    let row = |member: v1::Member| MemberEntry {
        id: member.id,
        address: member.address,
        part: if member.voter { "voter" } else { "learner" },
        leader: member.leader,
        reachable: member.reachable,
        applied: member.applied,
        lag: member.lag,
        disk_hangs_ms: member.disk_hangs_ms,
        software: member.software,
        zone: member.location.as_ref().map(|it| it.zone.clone()).unwrap_or_default(),
        physical_host: member.location.map(|it| it.host).unwrap_or_default(),
    };
    let stale = Stale::of(&reply);
    let members = Members {
        group: reply.group.iter().map(|b| format!("{b:02x}")).collect(),
        leader: reply.leader,
        term: reply.term,
        commit: reply.commit,
        quorum: reply.quorum,
        answered_by: reply.answered_by,
        members: reply.members.into_iter().map(row).collect(),
    };
    if json {
        stale::json(&members, stale);
        return;
    }
    let cells = |row: MemberEntry| {
        let part = if row.leader { "leader" } else { row.part };
        let answers = match (row.reachable, row.disk_hangs_ms >= DISK_STALL_MS) {
            (true, false) if members.quorum && row.lag > 0 => "yes, but it is behind",
            (true, false) => "yes",
            (true, true) => "yes, but its disk is stalled",
            (false, _) => "no",
        };
        let [applied, lag] = [row.applied, row.lag]
            .map(|count| if row.reachable { count.to_string() } else { "-".to_owned() });
        vec![row.id.to_string(), row.address, part.to_owned(), answers.to_owned(), applied, lag, row.software]
    };
    let header = ["ID", "ADDRESS", "ROLE", "REACHABLE", "APPLIED", "LAG", "SOFTWARE"];
    let labels =
        Vec::from_iter(members.members.iter().map(|row| [row.zone.clone(), row.physical_host.clone()]));
    labels::table(&header, 2, members.members.into_iter().map(cells).zip(labels).collect());
    if let Some(stale) = stale {
        output::line(format!("no quorum: this is {}. To go on, {QUORUM_REMEDY}", stale.describe()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_refuses_a_removal_that_leaves_no_reachable_majority() {
        let members = [(1, true), (2, true), (3, false)].map(|(id, reachable)| v1::Member {
            id,
            voter: true,
            reachable,
            ..Default::default()
        });
        let remove = |id, members| preview(&MembersChange::Remove { id, request_id: None }, members);
        assert!(remove(3, &members).is_ok());
        assert!(remove(2, &members).is_err_and(|why| why.contains("not a majority")));
        assert!(remove(1, &members[..1]).is_err_and(|why| why.contains("last meta server")));
    }

    #[test]
    fn transfer_succeeds_only_if_the_named_server_leads() {
        let succeeds = |leader, quorum, to| {
            check_transfer(&v1::MembersReply { leader, quorum, ..Default::default() }, 1, to).is_ok()
        };
        assert!(succeeds(2, true, Some(2)) && succeeds(3, true, None) && succeeds(1, true, Some(1)));
        assert!(!succeeds(3, true, Some(2)) && !succeeds(1, true, None) && !succeeds(2, false, Some(2)));
    }
}
