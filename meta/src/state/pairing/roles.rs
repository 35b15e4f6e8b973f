//! Forms and ends a pair, and changes a cluster's role without a switchover.

use super::{
    Source, begin_generation, check_all_assigned, check_no_open_slot, event, next_generation, recorded,
    refusal, silently, unchanged,
};
use crate::state::change::Change;
use crate::state::outcome::Done;
use crate::state::rejection::Rejection;
use capstan_proto::call_token::CallTokens;
use capstan_proto::epoch_ends::EpochEnds;
use capstan_proto::event::Kind;
use capstan_proto::ids::GroupId;
use capstan_proto::pairing::{PEER_ADDRESSES_MAX, PairGeneration, PairRole, Pairing, SeenSource};
use capstan_proto::slot_set::SlotSet;
use capstan_proto::topology::{Row, Topology};

/// The maximum length of an address of the other cluster, in bytes.
const ADDRESS_BYTES_MAX: usize = 300;

/// Makes the cluster the source of a new pair. A source that already has this standby keeps its pairing.
pub(super) fn accept_standby(
    topology: &Topology,
    pair: u64,
    standby: GroupId,
    addresses: &[String],
) -> Result<Change, Rejection> {
    match topology.pairing.as_deref() {
        None => {}
        Some(present) if !present.role.is_source() => {
            let role = present.role.name();
            return Err(refusal(format!(
                "a cluster in the role {role} cannot be followed: follow its source"
            )));
        }
        Some(present) if present.peer_group == standby => return Ok(unchanged()),
        Some(present) => return Err(paired_with_another(present)),
    }
    let pairing = new_pairing(topology, PairGeneration { pair, number: 1 }, standby, addresses)?;
    Ok(recorded(
        pairing,
        Kind::StandbyAccepted,
        format!("accepted the cluster of group {standby} as its standby"),
    ))
}

/// Makes the cluster a standby that has no copy yet. A standby in the source's generation keeps its copy, unless the
/// source was rolled back.
pub(super) fn follow(topology: &Topology, source: &Source) -> Result<Change, Rejection> {
    let present = topology.pairing.as_deref();
    let is_rollback = present.is_some_and(|it| it.source.is_contradicted_by(source.descent.as_ref()));
    if let Some(present) = present {
        if present.generation.pair != source.generation.pair {
            return Err(paired_with_another(present));
        }
        if is_rollback {
            // The rollback may also have undone switchovers, so any generation is accepted.
            let why = "the source was rolled back after it was checked: run `capstan standby follow` again";
            source.accepts_rollback.then_some(()).ok_or_else(|| refusal(why))?;
        } else if present.role == PairRole::Standby && present.generation == source.generation {
            return accept_losses(present, source);
        } else {
            check_rejoining(present, source.generation.number)?;
        }
    }
    check_no_open_slot(topology)?;
    let earlier_rollbacks = present.map_or(0, |present| present.source.accepted_rollbacks);
    let pairing = Pairing {
        role: PairRole::Standby,
        losses: present.map_or(0, |present| present.losses),
        accepted_losses: source.losses,
        attempt: source.attempt,
        uncopied: SlotSet::all().ranges(),
        tokens: present.map(|present| present.tokens).unwrap_or_default(),
        source: SeenSource {
            descent: source.descent.clone(),
            is_rolled_back: false,
            accepted_rollbacks: earlier_rollbacks.saturating_add(is_rollback.into()),
        },
        ..new_pairing(topology, source.generation, source.group, &source.addresses)?
    };
    if is_rollback {
        let what = "accepted the source's rollback, and copies the source again".to_owned();
        return Ok(recorded(pairing, Kind::SourceLossAccepted, what));
    }
    let (group, number) = (source.group, source.generation.number);
    let what = format!("became the standby of the cluster of group {group} in generation {number}");
    Ok(recorded(pairing, Kind::FollowingBegun, what))
}

/// Checks that a source in generation `theirs` has superseded this cluster.
fn check_rejoining(present: &Pairing, theirs: u64) -> Result<(), Rejection> {
    let ours = present.generation.number;
    // A fenced cluster already has the generation of the cluster that has fenced it.
    match theirs > ours || theirs == ours && present.role == PairRole::Fenced {
        true => Ok(()),
        false => Err(refusal(format!(
            "this cluster has the role {} in generation {ours}, and cannot follow a source in generation {theirs}: \
             run the command on the other cluster",
            present.role.name()
        ))),
    }
}

/// Lets a standby follow its source again after the source has lost data (rule `loss-stops-standby`), or after its
/// rollback has been undone. The source's descent must not fork from the recorded one.
fn accept_losses(present: &Pairing, source: &Source) -> Result<Change, Rejection> {
    check_addresses(&source.addresses)?;
    let mut pairing = Pairing {
        accepted_losses: source.losses,
        peer_addresses: source.addresses.clone(),
        ..present.clone()
    };
    if source.descent.is_some() {
        // A descent that does not fork shows that the rollback was undone.
        pairing.source.is_rolled_back = false;
    }
    if present.accepted_losses == source.losses {
        return Ok(silently(pairing));
    }
    let what = "accepted the source's loss of data, and follows the source again".to_owned();
    Ok(recorded(pairing, Kind::SourceLossAccepted, what))
}

pub(super) fn set_addresses(present: &Pairing, addresses: &[String]) -> Result<Change, Rejection> {
    check_addresses(addresses)?;
    Ok(silently(Pairing { peer_addresses: addresses.to_vec(), ..present.clone() }))
}

/// Records the digest of the other cluster's token, and this cluster's first token.
pub(super) fn set_tokens(present: &Pairing, new: CallTokens) -> Change {
    let CallTokens { own, peer_digest } = present.tokens;
    let tokens = CallTokens { own: own.or(new.own), peer_digest: new.peer_digest.or(peer_digest) };
    silently(Pairing { tokens, ..present.clone() })
}

/// Makes the cluster active by force. Slots without a copy are served with whatever keys they have, which is a loss.
pub(super) fn promote(present: &Pairing) -> Result<Change, Rejection> {
    if present.role.is_source() {
        return Err(refusal("this cluster is already the source: run the command on its standby"));
    }
    let mut pairing = begin_generation(present, next_generation(present.generation), PairRole::Active);
    let mut what =
        format!("promoted the cluster by force to the source in generation {}", pairing.generation.number);
    let uncopied = SlotSet::of(&present.uncopied).count();
    if uncopied > 0 {
        pairing.losses = pairing.losses.saturating_add(1);
        what = format!("{what}, without a copy of {uncopied} slots");
    }
    Ok(recorded(pairing, Kind::StandbyPromoted, what))
}

/// Fences the cluster, because the other one is active in generation `number`.
pub(super) fn fence(present: &Pairing, number: u64) -> Result<Change, Rejection> {
    let ours = present.generation.number;
    if present.role == PairRole::Fenced && number == ours {
        return Ok(unchanged());
    }
    if number <= ours {
        return Err(refusal(format!(
            "generation {number} cannot fence this cluster, which is in generation {ours}"
        )));
    }
    let pairing = Pairing {
        // A slot without a copy must not look empty to readers.
        uncopied: present.uncopied.clone(),
        ..begin_generation(present, PairGeneration { number, ..present.generation }, PairRole::Fenced)
    };
    let what = format!("fenced the cluster, because the other cluster is the source in generation {number}");
    Ok(recorded(pairing, Kind::ClusterFenced, what))
}

pub(super) fn detach(present: &Pairing) -> Change {
    let (group, role) = (present.peer_group, present.role.name());
    let what = format!("ended the pairing with the cluster of group {group}, in the role {role}");
    Change::with_event(Done::Updated, vec![Row::Pairing(None)], event(Kind::PairingEnded, what))
}

/// Checks that the cluster can be paired with the group `peer`, and returns the pairing of an active cluster.
fn new_pairing(
    topology: &Topology,
    generation: PairGeneration,
    peer: GroupId,
    addresses: &[String],
) -> Result<Pairing, Rejection> {
    if topology.group == Some(peer) {
        return Err(refusal("a cluster cannot follow itself: give the address of a node of another cluster"));
    }
    check_generation(generation)?;
    check_addresses(addresses)?;
    check_all_assigned(topology)?;
    Ok(Pairing {
        generation,
        role: PairRole::Active,
        peer_group: peer,
        peer_addresses: addresses.to_vec(),
        attempt: 0,
        losses: 0,
        accepted_losses: 0,
        uncopied: Vec::new(),
        switchover: None,
        handover: None,
        source: SeenSource::default(),
        tokens: CallTokens::default(),
        epoch_ends: EpochEnds::default(),
    })
}

pub(super) fn check_generation(generation: PairGeneration) -> Result<(), Rejection> {
    match generation.pair == 0 || generation.number == 0 {
        true => Err(refusal("neither the id of a pair nor its generation can be 0")),
        false => Ok(()),
    }
}

/// Checks the addresses of the other cluster, which appear in logs and on terminals.
pub(super) fn check_addresses(addresses: &[String]) -> Result<(), Rejection> {
    let is_valid = |address: &String| {
        address.len() <= ADDRESS_BYTES_MAX
            && !address.contains(|it: char| it.is_control() || it.is_whitespace())
            && address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    match (1..=PEER_ADDRESSES_MAX).contains(&addresses.len()) && addresses.iter().all(is_valid) {
        true => Ok(()),
        false => Err(refusal(format!(
            "a pairing needs 1 to {PEER_ADDRESSES_MAX} addresses of the other cluster, each as HOST:PORT in at most \
             {ADDRESS_BYTES_MAX} bytes"
        ))),
    }
}

fn paired_with_another(present: &Pairing) -> Rejection {
    refusal(format!(
        "this cluster is already paired with the cluster of group {}: run `capstan standby detach` on it first",
        present.peer_group
    ))
}
