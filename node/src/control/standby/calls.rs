//! The callee's side of `STANDBY CALL`. Any node answers: it checks the request against its own cluster state,
//! proposes the change, and replies with its summary once the change is committed. The meta group checks the change
//! again, so a stale node may refuse a valid request, but cannot commit an invalid one.

use super::coordinator::decision::after_later_generation;
use super::coordinator::definitions::Definitions;
use super::coordinator::peer::{Peer, quote};
use super::coordinator::{propose, publish};
use super::{node_check, summary, tokens};
use crate::control::Control;
use capstan_node_engine::engine::offload::Offload;
use capstan_proto::level::Level;
use capstan_proto::pairing::{PEER_ADDRESSES_MAX, PairRole, Pairing};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::pairing_change::Change;
use capstan_proto::rpc::v1::peer_call::Request;
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::time::Duration;

/// How long a call or a link waits for a commit that it causes without asking for it. The next one tries again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

const UNRECOGNISED: &str = "the called cluster cannot confirm that the call comes from its standby: check that it can \
    call the standby, with `capstan standby` there, and that the caller is upgraded";

/// Answers a call from a node of another cluster. `is_tls` tells whether the call has come over TLS.
pub(crate) async fn answer(core: Arc<Control>, call: v1::PeerCall, is_tls: bool) -> v1::PeerReply {
    let wants_definitions = matches!(call.request, Some(Request::Definitions(_)));
    let wants_check = matches!(call.request, Some(Request::CheckNode(_)));
    let refused = obey(&core, call, is_tls).await.err();
    let node = if wants_check && refused.is_none() { Some(node_check::with_call(&core).await) } else { None };
    let view = core.engine.view_snapshot();
    let summary = match summary::of(&core, &view, is_tls).await {
        Ok(summary) => Some(summary),
        Err(why) => return v1::PeerReply { refused: why.to_string(), ..Default::default() },
    };
    if !wants_definitions || refused.is_some() {
        return v1::PeerReply {
            summary,
            refused: refused.unwrap_or_default(),
            definitions: Vec::new(),
            node,
        };
    }
    // The rows are of the same version as the summary, whose digest stands for them.
    let definitions = Definitions::of(view.topology());
    let encode = move || Vec::from_iter(definitions.rows().map(|row| v1::Row::from(&row)));
    match Offload::of(&core.engine.env).run(encode).await {
        Some(definitions) => v1::PeerReply { summary, definitions, ..Default::default() },
        None => v1::PeerReply { refused: "the node is stopping".to_owned(), ..Default::default() },
    }
}

/// Commits what follows from the caller's summary and from its request. The error is the reason for a refusal.
async fn obey(core: &Arc<Control>, call: v1::PeerCall, is_tls: bool) -> Result<(), String> {
    summary::check_live(&core.engine.view()).map_err(|why| why.to_string())?;
    let caller = call.caller.ok_or("the call has no summary of the caller's cluster")?;
    let caller = Peer::read(caller).map_err(|bad| format!("the caller's summary is invalid: {bad}"))?;
    let before = core.engine.topology_snapshot();
    if let Some(own) = before.pairing.as_deref().filter(|own| caller.side_of(own).is_some())
        && let Some(change) = tokens::record_first(&before, &call.token)
    {
        propose_briefly(core, own, change).await;
    }
    let is_recognised = tokens::is_recorded(&core.engine.topology(), &call.token);
    if let Some(own) =
        before.pairing.as_deref().filter(|_| is_recognised && before.group != Some(caller.group))
        && let Some(theirs) = caller.side_of(own)
    {
        // The caller's summary lists TLS ports only if it has called with TLS, so it fits only if this node dials
        // in the same way.
        if is_tls == summary::dials_with_tls(core) {
            publish(core, &caller);
        }
        if let Some(change) = after_later_generation(own, theirs) {
            propose_briefly(core, own, change).await;
        }
    }
    let Some(request) = call.request else { return Ok(()) };
    let topology = core.engine.topology_snapshot();
    let Some(change) = judge(&topology, &caller, request)? else { return Ok(()) };
    if topology.pairing.is_some() && !is_recognised && !tokens::is_confirmed(core, &call.token).await {
        return Err(UNRECOGNISED.to_owned());
    }
    propose(core, topology.pairing.as_deref(), change).await.map_err(|error| error.to_string())
}

/// Commits that this cluster has lost writes which the standby with `request` has. If that fails, the standby's next
/// link tries again.
pub(crate) async fn count_loss(core: &Arc<Control>, request: &v1::LinkRequest) {
    let topology = core.engine.topology_snapshot();
    let own = topology.pairing.as_deref().filter(|own| own.generation.number == request.generation);
    if let Some(own) = own
        && (tokens::is_recorded(&topology, &request.token)
            || tokens::is_confirmed(core, &request.token).await)
    {
        propose_briefly(core, own, Change::CountLoss(request.accepted_losses)).await;
    }
}

/// Proposes `change`, and waits for at most [`COMMIT_TIMEOUT`].
async fn propose_briefly(core: &Control, own: &Pairing, change: Change) {
    if let Ok(Err(error)) = tokio::time::timeout(COMMIT_TIMEOUT, propose(core, Some(own), change)).await {
        tracing::debug!(%error, "cannot commit what the other cluster has shown");
    }
}

/// Returns the change that `request` asks for, `None` if it needs none, or the reason for refusing it.
fn judge(topology: &Topology, caller: &Peer, request: Request) -> Result<Option<Change>, String> {
    if topology.group == Some(caller.group) {
        return Err(
            "a cluster cannot follow itself: give the address of a node of the other cluster".to_owned()
        );
    }
    let own = topology.pairing.as_deref();
    let change = match request {
        Request::AcceptStandby(pair) => return judge_standby(topology, caller, pair),
        Request::Detach(_) if own.is_none() => return Ok(None),
        Request::Detach(_) => Some(Change::Detach(true)),
        Request::Demote(attempt) => Some(Change::Demote(attempt)),
        Request::Decide(decision) => {
            let descent =
                caller.summary.descent.clone().filter(|_| topology.level >= Level::STANDBY_SAFEGUARDS);
            Some(Change::Decide(v1::Decision { descent, ..decision }))
        }
        Request::AbortSwitchover(v1::AbortSwitchover { attempt, why }) => {
            Some(Change::AbortSwitchover(v1::AbortSwitchover { attempt, why: quote(&why) }))
        }
        Request::Definitions(_) | Request::CheckNode(_) => None,
    };
    let Some((own, theirs)) = own.and_then(|own| Some((own, caller.side_of(own)?))) else {
        return Err("the called cluster is not paired with the caller".to_owned());
    };
    let (number, callers_number) = (own.generation.number, theirs.generation.number);
    let is_decided = own.role == PairRole::Standby && number.checked_sub(1) == Some(callers_number);
    let is_allowed = match change {
        Some(Change::Decide(_)) if is_decided => return Ok(None),
        // A former source may end the pairing without rejoining first.
        Some(Change::Detach(_)) => callers_number <= number,
        _ => callers_number == number && theirs.role == PairRole::Standby,
    };
    if is_allowed && own.role.is_source() {
        return Ok(change);
    }
    Err(format!(
        "the called cluster is not the caller's source: it has the role {} in generation {number}, and the caller \
         has the role {} in generation {callers_number}",
        own.role.name(),
        theirs.role.name()
    ))
}

fn judge_standby(topology: &Topology, caller: &Peer, pair: u64) -> Result<Option<Change>, String> {
    let kind = |is_plain| if is_plain { "a plain group" } else { "a cluster" };
    if topology.is_plain() != caller.summary.is_plain {
        let (source, standby) = (kind(topology.is_plain()), kind(caller.summary.is_plain));
        return Err(format!(
            "the source is {source}, but the standby is {standby}: both must be of one kind"
        ));
    }
    let (level, needed) = (topology.level.0, Level::STANDBY.0);
    if level < needed {
        return Err(format!("the source has feature level {level}, but needs {needed}: upgrade it"));
    }
    if caller.summary.level < level {
        let theirs = caller.summary.level;
        return Err(format!(
            "the standby has feature level {theirs}, but the source has {level}: upgrade the standby"
        ));
    }
    if let Some(own) = topology.pairing.as_deref() {
        return check_existing_pairing(own, caller).map(|()| None);
    }
    if caller.pairing.is_some() {
        let why = "the standby still has a pairing, which this source is not part of: run `capstan standby detach` \
                   on the standby first";
        return Err(why.to_owned());
    }
    if let Some(run) = topology.runs().iter().find(|run| run.owner.is_none()) {
        return Err(format!(
            "slot {} of the source has no owner: assign all slots first",
            run.first.number()
        ));
    }
    let mut addresses = caller.addresses();
    addresses.truncate(PEER_ADDRESSES_MAX);
    let standby_group = caller.summary.group.clone();
    Ok(Some(Change::AcceptStandby(v1::AcceptStandby { pair, standby_group, addresses })))
}

/// Checks that `caller` may follow a cluster that has the pairing `own` already, which then stays as it is.
fn check_existing_pairing(own: &Pairing, caller: &Peer) -> Result<(), String> {
    let theirs = caller.side_of(own);
    if theirs.is_none() && own.peer_group != caller.group {
        return Err(format!(
            "the source is paired with another cluster (meta group {}): run `capstan standby detach` on it first",
            own.peer_group
        ));
    }
    if own.role != PairRole::Active {
        return Err(format!(
            "only an active cluster can be followed, but this one has the role {}",
            own.role.name()
        ));
    }
    if theirs.is_some_and(|theirs| theirs.generation.number > own.generation.number) {
        return Err("the standby is in a later generation of the pair than the source".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::coordinator::tests::{pairing, peer};
    use super::*;
    use PairRole::{Active, Demoting, Fenced, Standby};
    use capstan_node_engine::view::samples::{cluster, unassign};
    use capstan_proto::ids::GroupId;

    fn callee(pairing: Option<Pairing>) -> Topology {
        let mut topology = cluster();
        (topology.group, topology.level) = (Some(GroupId([1; 16])), Level::TENTH);
        topology.pairing = pairing.map(Arc::new);
        topology
    }

    fn refusal(topology: &Topology, caller: &Peer) -> String {
        judge(topology, caller, Request::AcceptStandby(9)).unwrap_err()
    }

    #[test]
    fn new_standby_is_accepted_with_its_addresses() {
        let caller = peer(None);
        let (standby_group, addresses) = (caller.summary.group.clone(), caller.addresses());
        let accepted = Change::AcceptStandby(v1::AcceptStandby { pair: 9, standby_group, addresses });
        assert_eq!(judge(&callee(None), &caller, Request::AcceptStandby(9)), Ok(Some(accepted)));
    }

    #[test]
    fn unfit_standby_or_source_is_refused_by_name() {
        let changed = |change: fn(&mut Peer)| {
            let mut caller = peer(None);
            change(&mut caller);
            caller
        };
        let mut source = callee(None);
        assert!(refusal(&source, &changed(|it| it.group = GroupId([1; 16]))).contains("itself"));
        assert!(refusal(&source, &changed(|it| it.summary.is_plain = true)).contains("a plain group"));
        assert!(refusal(&source, &changed(|it| it.summary.level = 9)).contains("upgrade the standby"));
        assert!(refusal(&source, &peer(Some(pairing(Standby, 1)))).contains("still has a pairing"));
        let stranger = changed(|it| it.group = GroupId([3; 16]));
        assert!(refusal(&callee(Some(pairing(Active, 1))), &stranger).contains("another cluster"));
        assert!(refusal(&callee(Some(pairing(Standby, 1))), &peer(None)).contains("role standby"));
        unassign(&mut source, 77);
        assert!(refusal(&source, &peer(None)).contains("slot 77"));
        source.level = Level::NINTH;
        assert!(refusal(&source, &peer(None)).contains("the source has feature level 9"));
    }

    #[test]
    fn repeated_acceptance_and_a_rejoin_keep_the_pairing() {
        for theirs in [None, Some(pairing(Fenced, 2)), Some(pairing(Active, 1))] {
            let judged = judge(&callee(Some(pairing(Active, 2))), &peer(theirs), Request::AcceptStandby(9));
            assert_eq!(judged, Ok(None));
        }
    }

    #[test]
    fn only_the_standby_of_this_generation_may_demote_or_read_definitions() {
        let (source, standby) = (callee(Some(pairing(Active, 2))), peer(Some(pairing(Standby, 2))));
        assert_eq!(judge(&source, &standby, Request::Demote(1)), Ok(Some(Change::Demote(1))));
        assert_eq!(judge(&source, &standby, Request::Definitions(true)), Ok(None));
        let mut of_another_pair = pairing(Standby, 2);
        of_another_pair.generation.pair += 1;
        for theirs in [None, Some(of_another_pair), Some(pairing(Standby, 1)), Some(pairing(Fenced, 2))] {
            for request in [Request::Demote(1), Request::Definitions(true)] {
                assert!(judge(&source, &peer(theirs.clone()), request).is_err());
            }
        }
    }

    #[test]
    fn repeated_decision_succeeds_without_a_change() {
        let (decision, standby) = (v1::Decision::default(), peer(Some(pairing(Standby, 1))));
        let decide = |own| judge(&callee(Some(own)), &standby, Request::Decide(decision.clone()));
        assert_eq!(decide(pairing(Demoting, 1)), Ok(Some(Change::Decide(decision.clone()))));
        assert_eq!(decide(pairing(Standby, 2)), Ok(None));
    }

    #[test]
    fn only_a_source_obeys_detach() {
        let detach = |own, theirs| judge(&callee(own), &peer(Some(theirs)), Request::Detach(true));
        assert_eq!(detach(Some(pairing(Active, 1)), pairing(Standby, 1)), Ok(Some(Change::Detach(true))));
        assert_eq!(detach(None, pairing(Standby, 1)), Ok(None));
        assert!(detach(Some(pairing(Standby, 1)), pairing(Active, 1)).is_err());
        // A source that is about to be fenced must not become an ordinary writable cluster.
        assert!(detach(Some(pairing(Active, 1)), pairing(Active, 2)).is_err());
    }
}
