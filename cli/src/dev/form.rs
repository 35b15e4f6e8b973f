//! Picks the next request that forms the dev cluster, based on the current cluster state. It does no I/O.
//!
//! It is level-triggered: it never remembers what was sent, so it can be stopped and restarted at any point.
//! Request ids come from the layout, so a request that is sent twice is applied once.

use super::layout::{Layout, ShardIds};
use crate::admin::admission;
use crate::admin::view::View;
use capstan_proto::ids::{NodeId, RequestId, ShardId};
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::slot::Slot;
use capstan_proto::topology::NodeRow;

/// The next step in forming the cluster.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    /// The data node on this port has not registered yet.
    AwaitNode(u16),
    /// It is not known yet whether a data node is empty, for the given reason.
    AwaitReport(String),
    /// Send the request `verb` with the id `request`.
    Propose { request: RequestId, verb: Verb, summary: String },
    /// The primary on this port has no lease yet.
    AwaitLease(u16),
    /// The replica on this port is not in sync yet.
    AwaitSync(u16),
    /// Every slot is served, and every replica could take over.
    Formed,
}

/// Returns the next step towards `layout`. Fails if a node that is to join already has keys.
pub(crate) fn next(layout: &Layout, view: &View) -> Result<Step, String> {
    let step = next_request(layout, view)?;
    let Step::Propose { verb: Verb::Join(join), .. } = &step else { return Ok(step) };
    let node = NodeId::from_slice(&join.node).map_err(|bad| bad.to_string())?;
    match admission::own_keys(view, node) {
        Ok(0) => Ok(step),
        Ok(keys) => Err(admission::not_empty(view, node, keys)),
        Err(why) => Ok(Step::AwaitReport(why)),
    }
}

/// Returns the next step without checking whether a joining node is empty.
fn next_request(layout: &Layout, view: &View) -> Result<Step, String> {
    let forming = layout.ids().map_err(|bad| bad.to_string())?;
    let mut waiting = None;
    for (place, ids) in forming.iter().enumerate() {
        let Some(shard) = view.topology.shards.get(&ids.shard) else {
            // Create shards in order, so that shard 1 is on the first port.
            let port = layout.ports_of(place).next().ok_or("no port for a shard")?;
            return Ok(create_shard(view, port, ids));
        };
        let run = layout.slots(place).ok_or("no slots for a shard")?;
        // Do not assign slots again that were later moved to another shard.
        let untouched = Slot::all()
            .filter(|s| (run.first..=run.last).contains(s))
            .all(|s| view.topology.owner(s).is_none());
        if untouched && view.topology.runs_of(ids.shard).is_empty() {
            let verb = Verb::AddSlots(v1::AddSlotsVerb {
                shard: ids.shard.0.to_vec().into(),
                runs: vec![(&run).into()],
            });
            let said = format!("shard {} has slots {}-{}", shard.number, run.first, run.last);
            return Ok(Step::Propose { request: ids.slots, verb, summary: said });
        }
        if !view.holds_lease(shard.primary) {
            waiting.get_or_insert(Step::AwaitLease(port_of(view, shard.primary)));
        }
    }
    // Add replicas only after every slot has an owner, so that the cluster serves as early as possible.
    for (place, ids) in forming.iter().enumerate() {
        for (port, request) in layout.ports_of(place).skip(1).zip(&ids.replicas) {
            match replica(view, port, ids.shard, *request) {
                Some(step @ Step::AwaitSync(_)) => drop(waiting.get_or_insert(step)),
                Some(step) => return Ok(step),
                None => {}
            }
        }
    }
    Ok(waiting.or_else(|| incomplete(view)).unwrap_or(Step::Formed))
}

/// Returns the step that makes the node on `port` the primary of a new shard.
fn create_shard(view: &View, port: u16, ids: &ShardIds) -> Step {
    let Some(node) = unassigned_at(view, port) else { return Step::AwaitNode(port) };
    let (node, new_shard) = (node.0.to_vec(), ids.shard.0.to_vec());
    let join = v1::JoinVerb { node: node.into(), shard: None, new_shard: new_shard.into() };
    let said = format!("data node {port} is the primary of a new shard");
    Step::Propose { request: ids.join, verb: Verb::Join(join), summary: said }
}

/// Returns the step that makes the node on `port` a replica of `shard`, or `None` if it is already in a
/// shard.
fn replica(view: &View, port: u16, shard: ShardId, request: RequestId) -> Option<Step> {
    let here = |node: &&NodeRow| node.addresses.port == port && node.shard.is_some();
    if view.topology.nodes.values().any(|node| here(&node)) {
        // It is in this shard, or was later moved to another.
        return None;
    }
    let Some(node) = unassigned_at(view, port) else { return Some(Step::AwaitNode(port)) };
    let number = view.topology.shards.get(&shard).map(|shard| shard.number).unwrap_or_default();
    let shard = Some(shard.0.to_vec().into());
    let join = v1::JoinVerb { node: node.0.to_vec().into(), shard, new_shard: Default::default() };
    let said = format!("data node {port} is a replica of shard {number}");
    Some(Step::Propose { request, verb: Verb::Join(join), summary: said })
}

/// Returns `Step::AwaitSync` for the first replica that is not ready.
fn incomplete(view: &View) -> Option<Step> {
    let replicas = view.shards().into_iter().flat_map(|shard| shard.replicas.iter());
    // Do not wait for a replica that cannot read its data.
    let mut rows =
        replicas.filter(|id| view.unreadable(**id).is_none()).filter_map(|id| view.topology.nodes.get(id));
    rows.find(|row| view.unready(row).is_some()).map(|row| Step::AwaitSync(row.addresses.port))
}

fn port_of(view: &View, node: NodeId) -> u16 {
    view.topology.nodes.get(&node).map(|row| row.addresses.port).unwrap_or_default()
}

fn unassigned_at(view: &View, port: u16) -> Option<NodeId> {
    let here = |node: &&NodeRow| node.addresses.port == port && node.shard.is_none() && !node.dead;
    view.topology.nodes.values().find(here).map(|node| node.id)
}

#[cfg(test)]
mod tests {
    use super::super::layout::LayoutRequest;
    use super::*;
    use crate::admin::view::Report;
    use capstan_proto::env::Env;
    use capstan_proto::ids::{ConfigEpoch, Incarnation, ShardEpoch, SpawnToken};
    use capstan_proto::topology::{Addresses, ProcessPlace, Row, ShardPhase, ShardRow, SlotRun};

    const INCARNATION: Incarnation = Incarnation { counter: 1, token: SpawnToken([1; 16]) };

    fn register(view: &mut View, port: u16) {
        let node = NodeRow {
            id: NodeId([port as u8; 20]),
            incarnation: INCARNATION,
            place: ProcessPlace::default(),
            addresses: Addresses { ip: "127.0.0.1".into(), port, ..Addresses::default() },
            shard: None,
            dead: false,
            whole: false,
            software: String::new(),
            holding: Default::default(),
            reach: Default::default(),
        };
        view.reports.insert(node.id, admission::tests::loaded(0));
        view.topology.set(Row::Node(node));
    }

    /// Applies a request to `view` as the meta group would.
    fn apply_request(view: &mut View, verb: &Verb) {
        match verb {
            Verb::Join(v1::JoinVerb { node, shard: Some(shard), .. }) => {
                let id = ShardId::from_slice(shard).expect("an id");
                let replica = NodeId::from_slice(node).expect("an id");
                let row = view.topology.nodes[&replica].clone();
                view.topology.set(Row::Node(NodeRow { shard: Some(id), ..row }));
                let mut shard = view.topology.shards[&id].clone();
                shard.replicas.push(replica);
                view.topology.set(Row::Shard(shard));
            }
            Verb::Join(join) => {
                let id = ShardId::from_slice(&join.new_shard).expect("an id");
                let primary = NodeId::from_slice(&join.node).expect("an id");
                let mut node = view.topology.nodes[&primary].clone();
                node.shard = Some(id);
                view.topology.set(Row::Node(node));
                view.topology.set(Row::Shard(ShardRow {
                    id,
                    number: 1,
                    primary,
                    incarnation: INCARNATION,
                    epoch: ShardEpoch(1),
                    config_epoch: ConfigEpoch(1),
                    replicas: Vec::new(),
                    phase: ShardPhase::Steady,
                    last_attempt: Default::default(),
                    floor: None,
                    safety: Default::default(),
                    witness_set: Default::default(),
                }));
            }
            Verb::AddSlots(add) => {
                let owner = Some(ShardId::from_slice(&add.shard).expect("an id"));
                for run in &add.runs {
                    let run = SlotRun::try_from(run.clone()).expect("slots");
                    view.topology.set(Row::Slots(SlotRun { owner, ..run }));
                }
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_cluster_forms_step_by_step_and_each_request_is_sent_once() {
        let layout = Layout::generate(&Env::real(), LayoutRequest::default()).expect("possible");
        let mut view = View::default();
        assert_eq!(next(&layout, &view), Ok(Step::AwaitNode(7000)));
        layout.node_ports().for_each(|port| register(&mut view, port));
        let mut sent = Vec::new();
        while let Ok(Step::Propose { request, verb, .. }) = next(&layout, &view) {
            assert!(!sent.contains(&request), "sent twice");
            sent.push(request);
            apply_request(&mut view, &verb);
        }
        assert_eq!(sent.len(), 9);
        assert_eq!(view.unassigned_slots(), 0);
        assert_eq!(next(&layout, &view), Ok(Step::AwaitLease(7000)));
        for node in view.topology.nodes.clone().keys().copied() {
            view.reports.insert(node, Report { lease_left_ms: 1, ..Report::default() });
        }
        assert!(matches!(next(&layout, &view), Ok(Step::AwaitSync(7003..=7005))));
        for row in view.topology.nodes.clone().values().cloned() {
            let synced_with = row.shard.map(|id| (id, view.topology.shards[&id].epoch));
            view.reports.entry(row.id).or_default().synced_with = synced_with;
            view.topology.set(Row::Node(NodeRow { whole: true, ..row }));
        }
        assert_eq!(next(&layout, &view), Ok(Step::Formed));
        view.topology.set(Row::Setting { name: "write-safety".into(), value: "strict".into() });
        assert!(matches!(next(&layout, &view), Ok(Step::AwaitSync(_))), "no replica is in its in-sync set");
    }

    #[test]
    fn a_node_that_loads_is_waited_for_and_one_with_keys_is_refused() {
        let layout = Layout::generate(&Env::real(), LayoutRequest::default()).expect("possible");
        let (mut view, first) = (View::default(), NodeId([7000u16 as u8; 20]));
        register(&mut view, 7000);
        view.reports.insert(first, Report { incarnation: Some(INCARNATION), ..Report::default() });
        assert!(matches!(next(&layout, &view), Ok(Step::AwaitReport(_))));
        view.reports.insert(first, admission::tests::loaded(3));
        assert!(next(&layout, &view).is_err_and(|why| why.contains("it has 3 keys")));
    }

    #[test]
    fn shards_are_created_in_port_order() {
        let layout = Layout::generate(&Env::real(), LayoutRequest::default()).expect("possible");
        let mut view = View::default();
        register(&mut view, 7002);
        assert_eq!(next(&layout, &view), Ok(Step::AwaitNode(7000)));
        register(&mut view, 7000);
        assert!(
            matches!(next(&layout, &view), Ok(Step::Propose { summary, .. }) if summary.contains("7000"))
        );
    }

    #[test]
    fn replicas_join_their_shards_after_slots_are_assigned() {
        let layout =
            Layout::generate(&Env::real(), LayoutRequest { shards: Some(2), ..LayoutRequest::default() })
                .expect("possible");
        let mut view = View::default();
        [7000, 7001].into_iter().for_each(|port| register(&mut view, port));
        while let Ok(Step::Propose { verb, .. }) = next(&layout, &view) {
            apply_request(&mut view, &verb);
        }
        assert_eq!((view.unassigned_slots(), next(&layout, &view)), (0, Ok(Step::AwaitNode(7002))));
        [7002, 7003].into_iter().for_each(|port| register(&mut view, port));
        let ids = layout.ids().expect("ids");
        for (port, place) in [(7002, 0), (7003, 1)] {
            let Ok(Step::Propose { request, verb, .. }) = next(&layout, &view) else { panic!("a replica") };
            assert_eq!(request, ids[place].replicas[0]);
            apply_request(&mut view, &verb);
            assert_eq!(view.topology.nodes[&NodeId([port as u8; 20])].shard, Some(ids[place].shard));
        }
    }

    #[test]
    fn slots_that_were_moved_later_are_not_taken_back() {
        let layout = Layout::generate(
            &Env::real(),
            LayoutRequest { shards: Some(1), replicas: Some(0), ..LayoutRequest::default() },
        )
        .expect("possible");
        let mut view = View::default();
        register(&mut view, 7000);
        while let Ok(Step::Propose { verb, .. }) = next(&layout, &view) {
            apply_request(&mut view, &verb);
        }
        let all = layout.slots(0).expect("all");
        view.topology.set(Row::Slots(SlotRun { owner: Some(ShardId([9; 20])), ..all }));
        assert_eq!(next(&layout, &view), Ok(Step::AwaitLease(7000)));
    }
}
