//! The properties and the explorations: with all rules on, and with each rule of strict mode off.

use super::committed::{Proposal, SHARD};
use super::step::InSync;
use super::world::{Bounds, Fault, Role, World};
use crate::explore;
use capstan_proto::ids::ShardEpoch;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::ShardRow;
use stateright::Property;

fn shard(model: &InSync, world: &World) -> ShardRow {
    model.committed.state(world.state).topology().shards[&SHARD].clone()
}

/// Returns whether a write of the first primary was acknowledged, and a node whose incarnation number is
/// `incarnation` is the primary of a later epoch.
fn has_survived(world: &World, incarnation: u64) -> bool {
    let leads_later = |role| matches!(role, Role::Leads(epoch) if epoch > ShardEpoch(1));
    world.acknowledged.iter().any(|batch| batch.is_write && batch.epoch == 1)
        && world.nodes.iter().any(|node| node.incarnation == incarnation && leads_later(node.role))
}

pub(super) fn properties(bounds: &Bounds) -> Vec<Property<InSync>> {
    let mut all = vec![
        Property::always("I7", |model: &InSync, world: &World| model.is_kept(world, &world.acknowledged)),
        Property::always("I8", |model: &InSync, world: &World| model.is_kept(world, &world.shown)),
        Property::sometimes("a write survives a failover", |_, world: &World| has_survived(world, 1)),
        Property::sometimes("a later primary acknowledges a write", |_, world: &World| {
            world.acknowledged.last().is_some_and(|batch| batch.epoch > 1)
        }),
        Property::sometimes("a write is executed and not shown", |_, world: &World| {
            world.shown.is_empty() && world.nodes[0].log.len() > 1 && world.nodes[0].tracker.is_strict()
        }),
    ];
    all.extend(bounds.faults.1.iter().map(|fault| consequence(*fault)));
    all
}

/// What shows that a kind of fault has an effect.
fn consequence(fault: Fault) -> Property<InSync> {
    match fault {
        Fault::Stall => Property::sometimes("a running member is proposed for removal", |model, world| {
            let members = shard(model, world).safety.in_sync.members;
            let proposal = world.nodes[0].tracker.proposal().filter(|_| world.faults == 1 && world.now.0 > 0);
            proposal.is_some_and(|(_, set)| set.members.len() < members.len())
        }),
        Fault::Death => Property::sometimes("a restarted node leads", |_, world| has_survived(world, 2)),
        Fault::Delay => Property::sometimes("a late proposal is void", |model, world: &World| {
            let revision = shard(model, world).safety.in_sync.revision;
            matches!(&world.late, Some(Proposal::InSync(_, _, set)) if set.revision < revision)
        }),
        Fault::HandOver => Property::sometimes("the old primary stays in the set", |model, world: &World| {
            let shard = shard(model, world);
            shard.safety.in_sync.members.contains(&world.incarnation(0))
                && world.nodes[0].role == Role::Leads(ShardEpoch(1))
        }),
        Fault::Leave => Property::sometimes("a replica has returned empty", |model, world: &World| {
            let replica = &world.nodes[1];
            (replica.incarnation, replica.log.len()) == (1, 0)
                && shard(model, world).replicas.contains(&world.incarnation(1).node)
        }),
        Fault::Switch => Property::sometimes("it is strict for the second time", |_, world: &World| {
            world.was_async && !world.acknowledged.is_empty()
        }),
    }
}

const EVERY_FAULT: &[Fault] =
    &[Fault::Stall, Fault::Death, Fault::Delay, Fault::HandOver, Fault::Leave, Fault::Switch];

const PAIR: Bounds = Bounds {
    nodes: 2,
    min_in_sync: 0,
    writes: 1,
    promotions: 2,
    faults: (2, EVERY_FAULT),
    late_acks: false,
    rules: Rules::ALL,
};

const THREE: Bounds = Bounds {
    nodes: 3,
    min_in_sync: 1,
    promotions: 1,
    faults: (1, &[Fault::Stall, Fault::Death, Fault::HandOver, Fault::Leave]),
    ..PAIR
};

#[test]
#[ignore = "slow"]
fn strict_pair_keeps_acknowledged_writes_through_any_two_faults() {
    explore::holds("in-sync pair", &PAIR, InSync::new(PAIR));
}

#[test]
#[ignore = "slow"]
fn a_strict_pair_keeps_two_writes_whose_acknowledgements_come_late() {
    let faults: &[Fault] = &[Fault::Stall, Fault::Death, Fault::Delay, Fault::HandOver, Fault::Leave];
    let bounds = Bounds { writes: 2, faults: (1, faults), late_acks: true, ..PAIR };
    explore::holds("in-sync late", &bounds, InSync::new(bounds));
}

#[test]
#[ignore = "slow"]
fn three_strict_nodes_keep_acknowledged_writes_through_any_failover() {
    explore::holds("in-sync three", &THREE, InSync::new(THREE));
}

fn breaks(rule: Rule, property: &'static str, faults: (u8, &'static [Fault])) {
    let bounds = Bounds { rules: Rules::ALL.without(rule), faults, ..PAIR };
    explore::breaks(&format!("without {}", rule.name()), property, InSync::new(bounds));
}

#[test]
fn without_wait_before_proposing_a_new_member_lacks_an_acknowledged_write() {
    breaks(Rule::JoinerIsAwaited, "I7", (0, &[]));
}

#[test]
fn without_acks_per_epoch_a_failed_primary_stays_in_the_set_and_lacks_writes() {
    breaks(Rule::AcknowledgementsNameTheirEpoch, "I7", (0, &[]));
}

#[test]
fn without_primary_expires_keys_a_read_shows_a_write_that_a_member_lacks() {
    breaks(Rule::ReadsWaitForInSync, "I8", (0, &[]));
}

#[test]
fn without_mode_change_empties_set_an_old_member_lacks_an_acknowledged_write() {
    breaks(Rule::SwitchEmptiesTheSet, "I7", (2, &[Fault::Switch]));
}

#[test]
fn without_reply_waits_for_in_sync_a_write_is_acknowledged_that_a_member_lacks() {
    breaks(Rule::RepliesWaitForInSync, "I7", (0, &[]));
}

#[test]
fn without_promote_in_sync_only_promoting_a_non_member_loses_a_write() {
    breaks(Rule::OnlyMembersArePromoted, "I7", (0, &[]));
}
