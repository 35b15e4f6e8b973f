//! Shared code for subcommands that change the cluster state: proposes the change and prints the result.
//!
//! Every change has a request id, which is printed if the outcome is unknown. A request that is sent again
//! with the same id gets the same reply, and is not applied twice.

use super::client::Client;
use super::names;
use super::view::View;
use crate::output::{self, Code, Ended};
use capstan_proto::env::Env;
use capstan_proto::ids::{RequestId, ShardId, Version};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use serde::Serialize;

/// The code of the reply to a change that is committed, but may not be in force on some primary.
pub(super) const NOT_IN_FORCE: &str = "NOTINFORCE";

/// The JSON output for a change that was applied.
#[derive(Serialize)]
struct ChangeReport<'a> {
    request_id: String,
    done: bool,
    /// Whether an earlier request with the same id had already applied the change.
    repeated: bool,
    version: String,
    said: &'a str,
    /// How the applied change differs from the requested one. Empty if it does not.
    note: &'a str,
}

/// A change to propose.
pub(super) struct Change {
    pub(super) verb: Verb,
    pub(super) request_id: Option<RequestId>,
    /// A description of the change for the user.
    pub(super) description: String,
    pub(super) json: bool,
}

/// Proposes a change and prints the result.
pub(super) async fn propose(client: &mut Client, change: Change) -> Result<Ended, Ended> {
    let request = begin_request(client, change.request_id).await?;
    let reply = client.propose(request, &author(), change.verb).await?;
    let reply = with_readable_names(client, reply).await;
    print_reply(request, &reply, &change.description, change.json)
}

/// Returns the id of a request that is about to be sent. A new request is refused if the meta group has no
/// quorum. One with a `given` id is not, because an earlier try may have been applied.
pub(super) async fn begin_request(client: &mut Client, given: Option<RequestId>) -> Result<RequestId, Ended> {
    if given.is_none() {
        client.require_quorum().await?;
    }
    Ok(request_id(given))
}

/// Prints the result of a dry run.
pub(super) fn print_dry_run(said: &str, json: bool) -> Ended {
    match json {
        true => output::json(&serde_json::json!({ "done": false, "said": said })),
        false => output::line(format!("would be done: {said}")),
    }
    Ended::Success
}

/// Proposes one step of a multi-step subcommand. A rejection is returned as an error, with ids replaced by
/// readable names.
pub(crate) async fn ask(
    client: &mut Client,
    given: Option<RequestId>,
    verb: Verb,
) -> Result<v1::ProposeReply, Ended> {
    let request = begin_request(client, given).await?;
    let reply = client.propose(request, &author(), verb).await?;
    let reply = with_readable_names(client, reply).await;
    if reply.done { Ok(reply) } else { Err(refused(&reply)) }
}

/// Returns the failure for a reply that is not a success.
pub(super) fn refused(reply: &v1::ProposeReply) -> Ended {
    if reply.rejected_code == NOT_IN_FORCE {
        return Ended::Failure {
            code: Code::Unknown,
            message: format!("{} ({NOT_IN_FORCE})", reply.rejected_why),
        };
    }
    Ended::refused(format!("refused: {} ({})", reply.rejected_why, reply.rejected_code))
}

/// Replaces the ids in a rejection with readable names. The meta group refers to shards and nodes only by id.
pub(super) async fn with_readable_names(
    client: &mut Client,
    mut reply: v1::ProposeReply,
) -> v1::ProposeReply {
    if !reply.done
        && let Ok(view) = View::fetch(client).await
    {
        reply.rejected_why = names::replace_ids(&view, &reply.rejected_why);
    }
    reply
}

pub(super) fn print_reply(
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
        output::json(&ChangeReport { request_id, done: true, repeated: reply.repeated, version, said, note });
    } else {
        output::line(line(&version, reply, said));
    }
    Ok(Ended::Success)
}

fn line(version: &str, reply: &v1::ProposeReply, said: &str) -> String {
    let before = if reply.repeated { " (it was done before)" } else { "" };
    let note = if reply.note.is_empty() { String::new() } else { format!("; {}", reply.note) };
    format!("done at version {version}: {said}{before}{note}")
}

/// Returns `given`, or else a new random request id.
pub(crate) fn request_id(given: Option<RequestId>) -> RequestId {
    given.unwrap_or_else(|| {
        let mut bytes = [0; 16];
        Env::real().random.fill(&mut bytes);
        RequestId(bytes)
    })
}

/// Returns the author to record in the history, as `USER@HOST`.
pub(crate) fn author() -> String {
    let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME"));
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{}@{host}", user.unwrap_or_else(|_| format!("uid {}", rustix::process::getuid().as_raw())))
}

/// Returns a random id for a new shard.
pub(crate) fn new_shard_id() -> ShardId {
    let mut id = [0; 20];
    Env::real().random.fill(&mut id);
    ShardId(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_notes_a_value_raised_to_its_minimum() {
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
        match print_reply(RequestId([1; 16]), &reply, "x", false) {
            Err(Ended::Failure { code, message }) => {
                assert_eq!(code, Code::Refused);
                assert!(message.contains("slot 5 belongs"), "{message}");
            }
            other => panic!("{other:?}"),
        }
    }
}
