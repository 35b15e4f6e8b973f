//! Compares two versions of the cluster state. It does no I/O.
//!
//! It compares the output of `capstan topology --json` field by field, so a new field needs no code here.
//! Objects are matched by id: a different node at the same address is one removal and one addition.

use super::snapshot::{self, Snapshot};
use crate::admin::names;
use crate::admin::view::View;
use capstan_proto::slot::Slot;
use serde::Serialize;
use serde_json::{Map, Value, json};

type Fields = Map<String, Value>;

/// An object that was added (`from` is `None`), removed (`to` is `None`) or changed. For a change, `from` and
/// `to` hold only the fields that differ.
#[derive(Debug, Serialize)]
pub(super) struct Difference {
    kind: &'static str,
    id: String,
    /// The display name, such as a shard number or a node's address.
    name: String,
    from: Option<Fields>,
    to: Option<Fields>,
}

pub(super) fn between(old: &View, new: &View) -> Vec<Difference> {
    let (mut gone, mut changes) = (all_as_added(old), Vec::new());
    for mut thing in all_as_added(new) {
        let known = gone.iter().position(|was| (was.kind, &was.id) == (thing.kind, &thing.id));
        thing.from = known.and_then(|at| gone.remove(at).to);
        if let (Some(from), Some(to)) = (&mut thing.from, &mut thing.to) {
            // Changes of slot ownership are reported separately, by `slots`.
            from.retain(|field, value| field != "slots" && to.get(field) != Some(value));
            to.retain(|field, _| from.contains_key(field));
        }
        changes.extend((thing.from != thing.to).then_some(thing));
    }
    changes.extend(gone.into_iter().map(|thing| Difference { from: thing.to, to: None, ..thing }));
    changes.extend(slots(old, new));
    changes
}

/// Returns every shard, node and other object of `view` as a `Difference` that adds it, for `between` to
/// compare.
fn all_as_added(view: &View) -> Vec<Difference> {
    let Snapshot { level, shards, nodes, migrations, open_slots, settings, .. } = Snapshot::of(view);
    let mut all =
        vec![added("cluster", "", "", json!({ "level": level })), added("settings", "", "", settings)];
    all.extend(shards.iter().map(|shard| added("shard", &shard.id, &shard.number.to_string(), shard)));
    all.extend(nodes.iter().map(|node| added("node", &node.id, &node.address, node)));
    all.extend(migrations.iter().map(|moving| added("migration", &moving.id, &moving.id, moving)));
    all.extend(open_slots.iter().map(|open| added("open slot", &open.name(), &open.name(), open)));
    all
}

fn added(kind: &'static str, id: &str, name: &str, what: impl Serialize) -> Difference {
    Difference { kind, id: id.to_owned(), name: name.to_owned(), from: None, to: fields(what) }
}

fn fields(of: impl Serialize) -> Option<Fields> {
    serde_json::to_value(of).and_then(serde_json::from_value).ok()
}

/// Returns the slot ranges whose owner has changed.
fn slots(old: &View, new: &View) -> Vec<Difference> {
    let owners = |slot| [old, new].map(|view| snapshot::number(view, view.topology.owner(slot)?));
    let all: Vec<_> = Slot::all().map(|slot| (slot.number(), owners(slot))).collect();
    let runs = all.chunk_by(|one, next| one.1 == next.1).filter_map(|run| {
        let ((first, [from, to]), (last, _)) = (run.first()?, run.last()?);
        let name = snapshot::format_ranges(&[[*first, *last]]);
        let moved = added("slots", &name, &name, json!({ "shard": to }));
        (from != to).then(|| Difference { from: fields(json!({ "shard": from })), ..moved })
    });
    runs.collect()
}

impl Difference {
    /// Formats the difference as a table row. Each node gets the name that it had in the respective version.
    pub(super) fn cells(&self, old: &View, new: &View) -> Vec<String> {
        let (sign, details): (char, Vec<String>) = match (&self.from, &self.to) {
            (Some(from), Some(to)) => {
                let both = from.iter().zip(to.values());
                (
                    '~',
                    both.map(|((field, from), to)| {
                        format!("{} {} -> {}", label(field), text(old, from), text(new, to))
                    })
                    .collect(),
                )
            }
            (None, to) => ('+', to.iter().flatten().filter_map(|field| notable_field(new, field)).collect()),
            (from, None) => {
                ('-', from.iter().flatten().filter_map(|field| notable_field(old, field)).collect())
            }
        };
        let gap = if sign == '~' { "\n" } else { ", " };
        vec![format!("{sign} {} {}", self.kind, self.name), details.join(gap)]
    }
}

/// Returns the display name of a JSON field.
fn label(field: &str) -> &str {
    if field == "whole" { "synced" } else { field }
}

fn notable_field(view: &View, (field, value): (&String, &Value)) -> Option<String> {
    let text = text(view, value);
    let names_it = ["id", "number", "address"].contains(&field.as_str());
    (!names_it && text != "none" && text != "no").then(|| format!("{} {text}", label(field)))
}

fn text(view: &View, value: &Value) -> String {
    let said = match value {
        Value::Null => String::new(),
        Value::Bool(so) => if *so { "yes" } else { "no" }.to_owned(),
        Value::String(text) => names::replace_ids(view, text),
        Value::Array(all) => {
            // An array of numbers is a slot range.
            let gap = if all.iter().all(Value::is_number) { "-" } else { " " };
            all.iter().map(|one| text(view, one)).collect::<Vec<_>>().join(gap)
        }
        Value::Number(_) | Value::Object(_) => value.to_string(),
    };
    if said.is_empty() { "none".to_owned() } else { said }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, SHARD, free, well};
    use capstan_proto::ids::NodeId;
    use capstan_proto::topology::Row;

    #[test]
    fn differences_use_the_node_names_of_each_version() {
        let (old, mut new) = (well(), well());
        assert!(between(&old, &new).is_empty());
        new.topology.set(Row::NodeGone(REPLICA));
        new.topology.shards.get_mut(&SHARD).expect("there").replicas.clear();
        new.topology.set(Row::Node(free(NodeId([3; 20]), "127.0.0.1", 7002)));
        new.topology.set(Row::Slots(names::slots("7-9").expect("slots")));
        new.topology.set(Row::Setting { name: "hold-limit".into(), value: "500".into() });
        let told: Vec<String> =
            between(&old, &new).iter().map(|change| change.cells(&old, &new).join("|")).collect();
        let expected = [
            "~ settings |hold-limit 2000 -> 500",
            "~ shard 1|replicas 127.0.0.1:7002 -> none\nslot_count 16384 -> 16381",
            "+ node 127.0.0.1:7002|incarnation 1, role unassigned, synced yes",
            "- node 127.0.0.1:7002|incarnation 1, role replica, shard 1, synced yes",
            "~ slots 7-9|shard 1 -> none",
        ];
        assert_eq!(told, expected);
    }
}
