//! `capstan lost`: declares a node permanently lost, after waiting until it can no longer hold a lease.
//!
//! The operator thereby discards any data that only this node had. The meta group refuses the request while
//! the node still sends heartbeats. For a primary with witnesses it also needs the word of one of them, or
//! the operator's statement that the host is powered off.
//!
//! `capstan confirm-stopped` makes such a statement about the processes of one shard, and discards nothing.

use crate::admin::change::{author, print_dry_run, print_reply, request_id, with_readable_names};
use crate::admin::client::{Client, connect};
use crate::admin::client_port::NodeCredentials;
use crate::admin::standby::side;
use crate::admin::view::View;
use crate::admin::{names, powered_off};
use crate::args::maintenance::{ConfirmStoppedArgs, LostArgs};
use crate::output::{self, Code, Ended};
use capstan_meta::planner::witnesses::{listed, statement};
use capstan_proto::env::Env;
use capstan_proto::ids::RequestId;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The meta group's rejection code while the node may still hold a lease.
const MUST_WAIT: &str = "MUSTWAIT";

/// Returns how long to keep retrying while the node may still hold a lease. It allows for an election and for
/// four waits of at most the failure timeout: for the grant, by a new meta leader, and before and after the
/// fence.
const fn wait_at_most(failure_timeout_ms: u64) -> Duration {
    Duration::from_millis(failure_timeout_ms * 4 + 10_000)
}

pub(super) async fn run(args: LostArgs) -> Result<Ended, Ended> {
    let json = args.request.options.json;
    let mut client = connect(&args.request.options)?;
    let view = View::fetch(&mut client).await?;
    let node = names::unreachable_node(&view, &args.node).map_err(Ended::refused)?;
    let said = format!("{} is declared lost", view.address(node));
    if args.powered_off {
        let credentials = NodeCredentials::with_password(&client, args.password.requirepass);
        powered_off::refuse_needless_loss(&args.request.options, args.proxied, &view, node).await?;
        powered_off::require_silence(&args.request.options, &credentials, args.proxied, &view, node).await?;
    }
    let shard = view.topology.nodes.get(&node).and_then(|row| view.topology.shards.get(&row.shard?));
    let warning = shard.and_then(|shard| side::warning_of_loss(&view, shard, |other| other != node));
    warning.iter().filter(|_| !json).for_each(output::line);
    if args.step.dry_run {
        let is_dead = view.topology.nodes.get(&node).is_some_and(|row| row.dead);
        return match is_dead || view.unreachable_for(node).is_some() {
            true => Ok(print_dry_run(&format!("{said}, and the data that only it had is given up"), json)),
            false => Err(Ended::refused(format!(
                "refused: {} still sends heartbeats. Stop it first, or use `capstan remove-node`",
                view.address(node)
            ))),
        };
    }
    let verb = Verb::Lost(v1::LostVerb { node: node.0.to_vec().into(), powered_off: args.powered_off });
    propose_after_lease(&mut client, &view, request_id(args.request.request_id), verb, &said, json).await
}

pub(super) async fn confirm_stopped(args: ConfirmStoppedArgs) -> Result<Ended, Ended> {
    let json = args.request.options.json;
    let mut client = connect(&args.request.options)?;
    let view = View::fetch(&mut client).await?;
    let shard = &view.topology.shards[&names::shard(&view, &args.shard).map_err(Ended::refused)?];
    let nodes = Vec::from_iter(listed(shard).map(|process| view.address(process.node))).join(", ");
    let said = format!("the old processes of shard {} ({nodes}) count as stopped", shard.number);
    let credentials = NodeCredentials::with_password(&client, args.password.requirepass);
    let silence =
        powered_off::require_listed_silence(&args.request.options, &credentials, args.proxied, &view, shard)
            .await;
    if silence.is_err() && view.holds_lease(shard.primary) {
        let why = "its primary holds a lease, and it still answers";
        return Err(Ended::refused(format!("refused: shard {} needs no statement: {why}", shard.number)));
    }
    silence?;
    if args.step.dry_run {
        return Ok(print_dry_run(&said, json));
    }
    let request = request_id(args.request.request_id);
    propose_after_lease(&mut client, &view, request, Verb::Stopped(statement(shard)), &said, json).await
}

/// Proposes `verb`, and repeats that while the meta group waits for a lease to end. Prints `said` on success.
async fn propose_after_lease(
    client: &mut Client,
    view: &View,
    request: RequestId,
    verb: Verb,
    said: &str,
    json: bool,
) -> Result<Ended, Ended> {
    let clock = Env::real().clock;
    let until = clock.boot().after(wait_at_most(view.topology.failure_timeout_ms()));
    let mut is_wait_reported = false;
    loop {
        let reply = client.propose(request, &author(), verb.clone()).await?;
        let reply = with_readable_names(client, reply).await;
        if reply.done || reply.rejected_code != MUST_WAIT {
            return print_reply(request, &reply, said, json);
        }
        if clock.boot() >= until {
            let message = format!("not done yet: {}; try again", reply.rejected_why);
            return Err(Ended::Failure { code: Code::Refused, message });
        }
        if !is_wait_reported && !json {
            output::line(format!("waiting: {}", reply.rejected_why));
            is_wait_reported = true;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
