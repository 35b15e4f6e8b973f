//! Verbs that change the cluster state, and what becomes of a request whose answer was lost.
//!
//! Every change has a request id that is printed when the outcome is unknown: sent again with it, the request is
//! answered again, not done again.

use super::client::{AskError, Client};
use super::view::{Role, View};
use super::{admission, author, client, names, request_id};
use crate::args::{AddSlotsArgs, JoinArgs, OutcomeArgs};
use crate::output::{self, Code, Ended};
use capstan_proto::env::Env;
use capstan_proto::ids::{RequestId, ShardId, Version};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::finished_request::Outcome as Told;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::slot::SlotRange;
use serde::Serialize;

/// What is printed of a change that was done.
#[derive(Serialize)]
struct Done<'a> {
    request_id: String,
    done: bool,
    /// It had been done before, by this very request.
    repeated: bool,
    version: String,
    said: &'a str,
    /// What was done otherwise than it was asked for; empty if nothing was.
    note: &'a str,
}

/// A change that is asked for.
pub(super) struct Change {
    pub(super) verb: Verb,
    pub(super) request_id: Option<RequestId>,
    /// In the user's words, for the answer.
    pub(super) said: String,
    pub(super) json: bool,
}

/// Proposes a change and prints what came of it.
pub(super) async fn propose(client: &mut Client, change: Change) -> Result<Ended, Ended> {
    let request = request_id(change.request_id);
    let reply = client.propose(request, &author(), change.verb).await?;
    let reply = in_words(client, reply).await;
    answer(request, &reply, &change.said, change.json)
}

/// Prints what a dry run has found.
pub(super) fn would(said: &str, json: bool) -> Ended {
    match json {
        true => output::json(&serde_json::json!({ "done": false, "said": said })),
        false => output::line(format!("would be done: {said}")),
    }
    Ended::Well
}

/// Proposes one step of several. A refusal is an error, in its reader's words.
pub(crate) async fn ask(
    client: &mut Client,
    given: Option<RequestId>,
    verb: Verb,
) -> Result<v1::ProposeReply, Ended> {
    let reply = client.propose(request_id(given), &author(), verb).await?;
    let reply = in_words(client, reply).await;
    if reply.done { Ok(reply) } else { Err(refused(&reply)) }
}

fn refused(reply: &v1::ProposeReply) -> Ended {
    Ended::refused(format!("refused: {} ({})", reply.rejected_why, reply.rejected_code))
}

/// A refusal as its reader would say it: the meta group knows shards and nodes by their ids only.
pub(super) async fn in_words(client: &mut Client, mut reply: v1::ProposeReply) -> v1::ProposeReply {
    if !reply.done
        && let Ok(view) = View::now(client).await
    {
        reply.rejected_why = names::in_words(&view, &reply.rejected_why);
    }
    reply
}

/// What was done, for somebody who knows the id of a request only. A meta server of the first release does not tell.
fn in_short(reply: &v1::ProposeReply) -> Option<String> {
    let told = reply.finished.as_ref()?.outcome.as_ref()?;
    Some(match told {
        Told::Refused(refusal) => refusal.text.clone(),
        Told::Founded(_) => "the meta group was founded".to_owned(),
        Told::Registered(_) => "a node was registered".to_owned(),
        Told::Dead(_) => "a node counts as dead".to_owned(),
        Told::Updated(_) => "the cluster state says so".to_owned(),
        Told::Joined(joined) => {
            let shard = ShardId::from_slice(&joined.shard).map(|shard| shard.to_string()).unwrap_or_default();
            format!("a node joined shard {shard}")
        }
        Told::SlotsAdded(slots) => format!("a shard got {slots} slots"),
        Told::Replicating(_) => "a node became a replica".to_owned(),
        Told::Promoted(promoted) => format!("a shard got a primary, in epoch {}", promoted.epoch),
        Told::AttemptBegun(attempt) => format!("failover attempt {attempt} began"),
        Told::AttemptEnded(_) => "a failover was given up".to_owned(),
        Told::Setting(setting) => format!("a setting became {}", setting.value),
        Told::Drained(_) => "a node is drained, or not any more".to_owned(),
        Told::Noted(_) => "it stands in the history".to_owned(),
        Told::MigrationBegun(id) => format!("migration {} began", id.attempt),
        Told::MigrationEnded(_) => "a migration ended".to_owned(),
        Told::EpochBumped(bumped) => format!("a shard has config epoch {}", bumped.epoch),
    })
}

pub(super) fn answer(
    request: RequestId,
    reply: &v1::ProposeReply,
    said: &str,
    json: bool,
) -> Result<Ended, Ended> {
    if !reply.done {
        return Err(refused(reply));
    }
    let version = reply.version.map(Version::try_from).and_then(Result::ok).unwrap_or_default().to_string();
    if json {
        let (request_id, note) = (request.to_string(), &reply.note[..]);
        output::json(&Done { request_id, done: true, repeated: reply.repeated, version, said, note });
    } else {
        output::line(line(&version, reply, said));
    }
    Ok(Ended::Well)
}

fn line(version: &str, reply: &v1::ProposeReply, said: &str) -> String {
    let before = if reply.repeated { " (it was done before)" } else { "" };
    let note = if reply.note.is_empty() { String::new() } else { format!("; {}", reply.note) };
    format!("done at version {version}: {said}{before}{note}")
}

pub(super) async fn join(args: JoinArgs) -> Result<Ended, Ended> {
    let mut client = client(&args.request.ask)?;
    let view = View::now(&mut client).await?;
    let node = names::free_node(&view, &args.node).map_err(Ended::refused)?;
    let role = if args.shard.is_some() { Role::Replica } else { Role::Primary };
    let (view, note) = match admission::free(&view, [node]).is_empty() {
        true => (view, None),
        false => admission::admit(&mut client, view, (node, role), args.keys, &args.request.ask).await?,
    };
    let mut fresh = [0; 20];
    Env::real().random.fill(&mut fresh);
    let (shard, said) = match &args.shard {
        None => (None, format!("{} is the primary of a new shard", view.address(node))),
        Some(text) => {
            let shard = names::shard(&view, text).map_err(Ended::refused)?;
            (Some(shard.0.to_vec().into()), format!("{} is a replica of shard {text}", view.address(node)))
        }
    };
    let said = [said].into_iter().chain(note).collect::<Vec<_>>().join("; ");
    if args.step.dry_run {
        return match view.topology.nodes.get(&node).and_then(|row| view.shard_number(row)) {
            Some(number) => {
                Err(Ended::refused(format!("{} is in shard {number} already", view.address(node))))
            }
            None => Ok(would(&said, args.request.ask.json)),
        };
    }
    let new_shard = if shard.is_some() { Vec::new() } else { ShardId(fresh).0.to_vec() };
    let verb = Verb::Join(v1::JoinVerb { node: node.0.to_vec().into(), shard, new_shard: new_shard.into() });
    let request_id = args.request.request_id;
    propose(&mut client, Change { verb, request_id, said, json: args.request.ask.json }).await
}

pub(super) async fn add_slots(args: AddSlotsArgs) -> Result<Ended, Ended> {
    let runs: Result<Vec<_>, _> = args.slots.iter().map(|text| names::slots(text)).collect();
    let runs = runs.map_err(Ended::usage)?;
    let mut client = client(&args.request.ask)?;
    let view = View::now(&mut client).await?;
    let shard = names::shard(&view, &args.shard).map_err(Ended::refused)?;
    let said = format!("shard {} has {}", args.shard, super::view::runs(&runs));
    if args.step.dry_run {
        let mut slots = runs.iter().flat_map(|run| SlotRange { first: run.first, last: run.last }.slots());
        return match slots.find(|slot| view.topology.owner(*slot).is_some()) {
            Some(slot) => Err(Ended::refused(format!("slot {slot} has an owner: see `capstan slots`"))),
            None => Ok(would(&said, args.request.ask.json)),
        };
    }
    let runs = runs.iter().map(Into::into).collect();
    let verb = Verb::AddSlots(v1::AddSlotsVerb { shard: shard.0.to_vec().into(), runs });
    let request_id = args.request.request_id;
    propose(&mut client, Change { verb, request_id, said, json: args.request.ask.json }).await
}

pub(super) async fn outcome(args: OutcomeArgs) -> Result<Ended, Ended> {
    let mut client = client(&args.ask)?;
    // Whoever cannot be asked has not said no: 1 would mean that the request was refused.
    let unasked = |error: AskError| Ended::Badly {
        code: Code::Unknown,
        message: format!("the outcome of request {} cannot be learnt now: {error}", args.request_id),
    };
    let reply = client.outcome(args.request_id).await.map_err(unasked)?;
    match reply.outcome.filter(|_| reply.found) {
        Some(outcome) => {
            let outcome = in_words(&mut client, outcome).await;
            let mut said = in_short(&outcome).unwrap_or_else(|| "that request".to_owned());
            if let Ok(view) = View::now(&mut client).await {
                said = names::in_words(&view, &said);
            }
            answer(args.request_id, &outcome, &said, args.ask.json)
        }
        None => Err(Ended::Badly {
            code: Code::Unknown,
            message: format!(
                "request {} is not committed so far, and may still be; the same verb with --request-id {} settles it",
                args.request_id, args.request_id
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_was_raised_to_its_floor_is_told_with_the_answer() {
        let note = "10 is out of bounds: set to 3000".to_owned();
        let reply = v1::ProposeReply { done: true, note, ..v1::ProposeReply::default() };
        let said = line("1.7", &reply, "cluster-node-timeout = 10");
        assert_eq!(said, "done at version 1.7: cluster-node-timeout = 10; 10 is out of bounds: set to 3000");
    }

    #[test]
    fn a_rejection_ends_with_1_and_says_why() {
        let reply = v1::ProposeReply {
            rejected_code: "slot-owned".into(),
            rejected_why: "slot 5 belongs to shard 1".into(),
            ..v1::ProposeReply::default()
        };
        match answer(RequestId([1; 16]), &reply, "x", false) {
            Err(Ended::Badly { code, message }) => {
                assert_eq!(code, Code::Refused);
                assert!(message.contains("slot 5 belongs"), "{message}");
            }
            other => panic!("{other:?}"),
        }
    }
}
