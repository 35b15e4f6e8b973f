//! Tests for layout validation, equality and protobuf conversion.

use super::{Layout, LayoutPlan, PlannedMove, PlannedShard, Progress, json};
use crate::ids::{NodeId, ShardEpoch, ShardId};
use crate::rpc::v1;
use crate::topology::Row;
use serde_json::{Value, json};
use std::sync::Arc;

fn id(n: u8) -> String {
    NodeId([n; 20]).to_string()
}

fn node(n: u8) -> Value {
    json!({"id": id(n), "ip": "localhost", "port": 7000})
}

fn ranges(all: &[(u32, u32)]) -> Value {
    all.iter().map(|(start, end)| json!({"start": start, "end": end})).collect()
}

fn two_shards() -> Value {
    json!([
        {"slot_ranges": ranges(&[(0, 8191)]), "master": node(1), "replicas": [node(2), node(3)]},
        {"slot_ranges": ranges(&[(8192, 16383)]), "master": node(4), "replicas": []},
    ])
}

fn read(config: &Value) -> Result<Layout, String> {
    json::read(config.to_string().as_bytes()).map_err(|bad| bad.0)
}

fn migration(to: u8, slots: &[(u32, u32)]) -> Value {
    json!({"node_id": id(to), "ip": "localhost", "port": 1, "slot_ranges": ranges(slots)})
}

#[test]
fn order_addresses_health_and_unknown_fields_do_not_make_another_layout() {
    let master = json!({"id": id(1), "ip": "10.0.0.1", "port": 1, "health": "Online", "zone": "a"});
    let same = json!([
        {"slot_ranges": ranges(&[(8192, 16383)]), "master": node(4), "replicas": [], "migrations": []},
        {"slot_ranges": ranges(&[(101, 8191), (0, 100)]), "master": master, "replicas": [node(3), node(2)]},
    ]);
    assert_eq!(read(&same).expect("valid"), read(&two_shards()).expect("valid"));
}

#[test]
fn a_faulty_layout_is_refused_with_its_reason() {
    for (field, value, why) in [
        ("slot_ranges", ranges(&[(0, 8192)]), "overlap at slot 8192"),
        ("slot_ranges", ranges(&[(0, 8000)]), "no shard has 8001-8191"),
        ("slot_ranges", ranges(&[(8191, 0)]), "8191-0 starts after its end"),
        ("slot_ranges", ranges(&[(0, 70000)]), "slot 70000 is out of range"),
        ("slot_ranges", json!([{"start": 0}]), "missing field `end`"),
        ("replicas", json!([node(4)]), "is listed twice"),
        ("replicas", json!([{"id": "x\r\ny", "ip": "", "port": 1}]), "unknown node id 'x  y'"),
        ("master", json!({"id": id(1), "ip": "", "port": 1, "health": "sick"}), "health 'sick'"),
        ("migrations", json!([migration(1, &[(0, 1)])]), "the master of another shard"),
        ("migrations", json!([migration(2, &[(0, 1)])]), "the master of another shard"),
        ("migrations", json!([migration(4, &[(8000, 9000)])]), "slot ranges of its source"),
        ("migrations", json!([migration(4, &[])]), "slot ranges of its source"),
        ("migrations", json!([migration(4, &[(0, 1)]), migration(4, &[(2, 3)])]), "is listed twice"),
    ] {
        let mut config = two_shards();
        config[0][field] = value;
        let said = read(&config).expect_err(why);
        assert!(said.contains(why), "{said}");
    }
    for text in ["", "{}", "[]", "[1]", &"[".repeat(10_000), &" ".repeat(json::TEXT_MAX + 1)] {
        assert!(json::read(text.as_bytes()).is_err());
    }
}

#[test]
fn migrated_slots_belong_to_the_target_and_a_plan_round_trips() {
    let mut config = two_shards();
    config[0]["migrations"] = json!([migration(4, &[(10, 19)])]);
    let layout = read(&config).expect("valid");
    assert_eq!([9, 10, 19, 20, 8192].map(|slot| layout.owners()[slot]), [0, 1, 1, 0, 1]);
    let shards = [1, 2].map(|n| ShardId([n; 20]));
    let slots = layout.shards()[0].migrations[0].1.clone();
    let plan = LayoutPlan {
        number: 3,
        layout,
        shards: shards.map(|id| PlannedShard { id, epoch: ShardEpoch(2) }).to_vec(),
        leaving: vec![NodeId([9; 20])],
        moves: vec![PlannedMove { shards, primaries: [1, 4].map(|n| NodeId([n; 20])), slots }],
        progress: Progress::Stalled("why".into()),
    };
    for row in [Row::Layout(Some(Arc::new(plan))), Row::Layout(None)] {
        assert_eq!(Row::try_from(v1::Row::from(&row)), Ok(row));
    }
}
