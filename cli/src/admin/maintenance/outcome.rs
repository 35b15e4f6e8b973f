//! `capstan outcome`: the result of a request whose reply was lost.

use crate::admin::change::{print_reply, with_readable_names};
use crate::admin::client::{AskError, connect};
use crate::admin::names;
use crate::admin::view::View;
use crate::args::maintenance::OutcomeArgs;
use crate::output::{Code, Ended};
use capstan_proto::ids::ShardId;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::finished_request::Outcome;

pub(super) async fn run(args: OutcomeArgs) -> Result<Ended, Ended> {
    let mut client = connect(&args.options)?;
    // Exit code 1 would mean that the request was refused, but a failed lookup leaves its outcome unknown.
    let lookup_failed = |error: AskError| Ended::Failure {
        code: Code::Unknown,
        message: format!("the outcome of request {} cannot be looked up now: {error}", args.request_id),
    };
    let reply = client.outcome(args.request_id).await.map_err(lookup_failed)?;
    match reply.outcome.filter(|_| reply.found) {
        Some(outcome) => {
            let outcome = with_readable_names(&mut client, outcome).await;
            let mut said = summarize(&outcome).unwrap_or_else(|| "that request".to_owned());
            if let Ok(view) = View::fetch(&mut client).await {
                said = names::replace_ids(&view, &said);
            }
            print_reply(args.request_id, &outcome, &said, args.options.json)
        }
        None => Err(Ended::Failure {
            code: Code::Unknown,
            message: format!(
                "request {} is not committed yet, but still may be; run the same command with --request-id {} to settle it",
                args.request_id, args.request_id
            ),
        }),
    }
}

/// Summarizes what the request did, for an operator who knows only its id. Returns `None` if the reply has no
/// outcome, as with meta servers of the first release.
fn summarize(reply: &v1::ProposeReply) -> Option<String> {
    let outcome = reply.finished.as_ref()?.outcome.as_ref()?;
    Some(match outcome {
        Outcome::Refused(refusal) => refusal.text.clone(),
        Outcome::Founded(_) => "the meta group was founded".to_owned(),
        Outcome::Registered(_) => "a node was registered".to_owned(),
        Outcome::Dead(_) => "a node was marked dead".to_owned(),
        Outcome::Updated(_) => "the cluster state was updated".to_owned(),
        Outcome::Joined(joined) => {
            let shard = ShardId::from_slice(&joined.shard).map(|shard| shard.to_string()).unwrap_or_default();
            format!("a node joined shard {shard}")
        }
        Outcome::SlotsAdded(slots) => format!("a shard got {slots} slots"),
        Outcome::Replicating(_) => "a node became a replica".to_owned(),
        Outcome::Promoted(promoted) => format!("a shard got a primary, in epoch {}", promoted.epoch),
        Outcome::AttemptBegun(attempt) => format!("failover attempt {attempt} began"),
        Outcome::AttemptEnded(_) => "a failover was cancelled".to_owned(),
        Outcome::Setting(setting) => format!("a setting became {}", setting.value),
        Outcome::Drained(_) => "a drain began or ended".to_owned(),
        Outcome::Noted(_) => "a note was added to the history".to_owned(),
        Outcome::MigrationBegun(id) => format!("migration {} began", id.attempt),
        Outcome::MigrationEnded(_) => "a migration ended".to_owned(),
        Outcome::EpochBumped(bumped) => format!("a shard has config epoch {}", bumped.epoch),
    })
}
