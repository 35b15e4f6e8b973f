//! Answers a `PeerQuestion`: this node calls another cluster for an administrator. The node uses its own
//! credentials and address map, so the answer shows whether its links would work.

use super::coordinator::caller::{CALL_TIMEOUT, Caller, Reply};
use super::coordinator::peer::{Peer, candidates, is_valid_address, quote};
use super::node_check;
use crate::control::Control;
use capstan_proto::ids::GroupId;
use capstan_proto::inspection::WORK_TIME_MAX;
use capstan_proto::pairing::Pairing;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::peer_call::Request;
use capstan_proto::rpc::v1::peer_question::Request as Asked;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const QUESTION_TIMEOUT: Duration = Duration::from_secs(9);
const _: () = assert!(QUESTION_TIMEOUT.as_millis() < WORK_TIME_MAX.as_millis());
/// How long an address may stay silent before the next is tried too. With [`QUESTION_TIMEOUT`], this limits the
/// number of open connections.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The most primaries that a check calls at a time.
const CONCURRENT_CHECKS_MAX: usize = 32;

/// Makes the call. The answer has the other cluster's summary if it has replied, even with a refusal.
pub(crate) async fn answer(core: &Arc<Control>, question: v1::PeerQuestion) -> v1::PeerAnswer {
    let answered = tokio::time::timeout(QUESTION_TIMEOUT, ask(core, question)).await.unwrap_or_else(|_| {
        let seconds = QUESTION_TIMEOUT.as_secs();
        Err(format!("the other cluster has not answered within {seconds} s: check it, and try again"))
    });
    answered.unwrap_or_else(|failure| v1::PeerAnswer { failure, ..Default::default() })
}

async fn ask(core: &Arc<Control>, question: v1::PeerQuestion) -> Result<v1::PeerAnswer, String> {
    let (mut caller, mut reply) = reach(core, &question.address).await?;
    let request = match question.request {
        None | Some(Asked::Check(_) | Asked::CheckNodes(_)) => None,
        Some(Asked::AcceptStandby(pair)) => Some(Request::AcceptStandby(pair)),
        Some(Asked::Detach(_)) => Some(Request::Detach(true)),
        Some(Asked::AbortSwitchover(attempt)) => {
            let why = "the standby has given it up".to_owned();
            Some(Request::AbortSwitchover(v1::AbortSwitchover { attempt, why }))
        }
    };
    if request.is_some() {
        reply = caller.call(core, request, QUESTION_TIMEOUT).await?;
    }
    let outcome = match reply.refused {
        Some(why) => Err(format!("{} has refused: {why}", caller.address)),
        None if question.request == Some(Asked::Check(true)) => check_primaries(core, &reply.peer).await,
        None => Ok(Vec::new()),
    };
    let nodes = match question.request {
        Some(Asked::CheckNodes(_)) => node_check::of_other_cluster(core, &reply.peer).await,
        _ => Vec::new(),
    };
    let answer = v1::PeerAnswer { summary: Some(reply.peer.summary), nodes, ..Default::default() };
    Ok(match outcome {
        Ok(slot_bytes) => v1::PeerAnswer { slot_bytes, ..answer },
        Err(failure) => v1::PeerAnswer { failure, ..answer },
    })
}

/// Exchanges summaries with the node at `address`. If that is empty, tries the other cluster's nodes.
pub(super) async fn reach(core: &Arc<Control>, address: &str) -> Result<(Caller, Reply), String> {
    if is_valid_address(address) {
        return greet(core, address).await;
    }
    if !address.is_empty() {
        return Err(format!("'{}' is not an address of the form HOST:PORT", quote(address)));
    }
    let own = core.engine.topology().pairing.clone().ok_or("this cluster is not paired with another")?;
    let heard = core.standby.peer().and_then(|summary| Peer::read((*summary).clone()).ok());
    let mut attempts = Vec::new();
    for address in candidates(&own, heard.as_ref().filter(|peer| peer.side_of(&own).is_some())) {
        attempts.push(greet_other_cluster(Arc::clone(core), Arc::clone(&own), address));
    }
    first_success(attempts).await
}

/// Starts each attempt when an earlier one fails, or after [`NEXT_ADDRESS_DELAY`]. Returns the first success, or
/// the last failure.
async fn first_success<T, F>(attempts: Vec<F>) -> Result<T, String>
where
    T: Send + 'static,
    F: Future<Output = Result<T, String>> + Send + 'static,
{
    let (mut waiting, mut running) = (attempts.into_iter(), JoinSet::new());
    let mut failure = "no address of the other cluster is known".to_owned();
    loop {
        if let Some(attempt) = waiting.next() {
            running.spawn(attempt);
        }
        match tokio::time::timeout(NEXT_ADDRESS_DELAY, running.join_next()).await {
            Ok(Some(Ok(Ok(reached)))) => return Ok(reached),
            Ok(Some(Ok(Err(why)))) => failure = why,
            Ok(None) => return Err(failure),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

async fn greet_other_cluster(
    core: Arc<Control>,
    own: Arc<Pairing>,
    address: String,
) -> Result<(Caller, Reply), String> {
    let (caller, reply) = greet(&core, &address).await?;
    if !is_other_cluster(&core, &own, &reply.peer) {
        return Err(format!("{address} belongs to a cluster that is not paired with this one"));
    }
    Ok((caller, reply))
}

/// Returns whether `peer` is the other cluster of the pairing `own`, even if it was detached since.
fn is_other_cluster(core: &Control, own: &Pairing, peer: &Peer) -> bool {
    core.engine.topology().group != Some(peer.group)
        && (peer.side_of(own).is_some() || peer.group == own.peer_group)
}

async fn greet(core: &Control, address: &str) -> Result<(Caller, Reply), String> {
    let mut caller = Caller::open(core, address).await?;
    let reply = caller.call(core, None, CALL_TIMEOUT).await?;
    Ok((caller, reply))
}

/// Calls each primary of `peer` that owns slots. Returns the sizes of their data, or an empty list if any primary
/// does not report its size.
async fn check_primaries(core: &Arc<Control>, peer: &Peer) -> Result<Vec<v1::SlotBytes>, String> {
    let mut shards = Vec::from_iter(peer.summary.shards.iter().filter(|shard| !shard.slots.is_empty()));
    let (mut checks, mut sizes) = (JoinSet::new(), Vec::new());
    loop {
        while checks.len() < CONCURRENT_CHECKS_MAX
            && let Some(shard) = shards.pop()
        {
            checks.spawn(check_primary(Arc::clone(core), peer.group, shard.clone()));
        }
        let Some(checked) = checks.join_next().await else { break };
        sizes.push(checked.map_err(|_| "this node is stopping")??);
    }
    let mut sizes = sizes.into_iter().collect::<Option<Vec<_>>>().unwrap_or_default();
    sizes.sort_by_key(|size| size.slots.first().map(|run| run.first));
    Ok(sizes)
}

async fn check_primary(
    core: Arc<Control>,
    group: GroupId,
    shard: v1::ShardSummary,
) -> Result<Option<v1::SlotBytes>, String> {
    let unreachable = |why: String| {
        format!(
            "cannot reach the primary of the other cluster's shard {}: {why}. If the address that it announces is \
             not valid here, set `standby-address-map`",
            shard.number
        )
    };
    let address = shard.addresses.first().ok_or_else(|| unreachable("it announces no address".to_owned()))?;
    let (mut caller, reply) = greet(&core, address).await.map_err(unreachable)?;
    if reply.peer.group != group {
        return Err(unreachable(format!("{address} leads to a different cluster")));
    }
    let bytes = caller.memory_info().await.ok().and_then(|info| dataset_bytes(&info));
    Ok(bytes.map(|bytes| v1::SlotBytes { slots: shard.slots, bytes }))
}

/// Reads the memory that the keys take from the reply to `INFO memory`.
fn dataset_bytes(info: &[u8]) -> Option<u64> {
    str::from_utf8(info)
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix("used_memory_dataset:"))?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_of_the_data_is_read_from_its_own_field() {
        let info =
            b"# Memory\r\nused_memory:900\r\nused_memory_dataset_perc:5%\r\nused_memory_dataset:45\r\n";
        assert_eq!(dataset_bytes(info), Some(45));
        assert_eq!(dataset_bytes(b"used_memory:900\r\n"), None);
        assert_eq!(dataset_bytes(b"used_memory_dataset:-1\r\n"), None);
    }

    async fn attempt(outcome: Option<Result<u8, String>>) -> Result<u8, String> {
        match outcome {
            Some(outcome) => outcome,
            None => std::future::pending().await,
        }
    }

    #[tokio::test]
    async fn silent_addresses_do_not_hide_a_live_one() {
        assert_eq!(first_success(Vec::from([None, None, None, Some(Ok(4))].map(attempt))).await, Ok(4));
        let refused = Err("refused".to_owned());
        assert_eq!(first_success(vec![attempt(Some(refused.clone()))]).await, refused);
    }
}
