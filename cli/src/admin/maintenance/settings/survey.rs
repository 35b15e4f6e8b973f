//! Gathers the settings of data nodes, and groups the nodes by value. It prints nothing, so that the console
//! can use it too.

use crate::admin::client::{Inspector, NoAnswer};
use crate::admin::inspect::MissedNode;
use crate::admin::view::View;
use capstan_node::config::{Row, rows, units};
use capstan_node::resp::glob::{self, Case};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The number of addresses that [`Group::listed`] names before it counts the others, if they are several.
const LISTED_NODES_MAX: usize = 4;

/// Which settings a survey has.
#[derive(Debug, Clone, Copy)]
pub(in crate::admin) enum Selection<'a> {
    /// Those that differ between nodes or from the default, except those that are per node.
    Notable,
    All,
    /// Those whose name or alias matches this glob.
    Matching(&'a str),
}

impl<'a> Selection<'a> {
    pub(super) fn of(pattern: Option<&'a str>, all: bool) -> Self {
        pattern.map_or(if all { Self::All } else { Self::Notable }, Self::Matching)
    }

    pub(in crate::admin) fn includes(self, setting: &Setting) -> bool {
        match self {
            Self::Notable => !setting.per_node && setting.set,
            Self::All => true,
            Self::Matching(pattern) => {
                let matches = |name: &str| glob::matches(pattern.as_bytes(), name.as_bytes(), Case::Ignored);
                matches(&setting.name)
                    || rows::find(&setting.name).is_some_and(|row| row.names().any(matches))
            }
        }
    }
}

/// The nodes that have a value, or a message, in common.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(in crate::admin) struct Group {
    pub(in crate::admin) value: String,
    /// The nodes' client addresses.
    pub(in crate::admin) nodes: Vec<String>,
}

impl Group {
    /// Groups nodes by their values. The largest group comes first.
    pub(in crate::admin) fn all(
        view: &View,
        values: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Vec<Self> {
        let mut nodes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (node, value) in values {
            nodes.entry(value).or_default().push(view.address(node));
        }
        let mut groups = Vec::from_iter(nodes.into_iter().map(|(value, nodes)| Self { value, nodes }));
        groups.sort_by_key(|group| Reverse(group.nodes.len()));
        groups
    }

    /// Names the first few nodes, or says that the group has all of `total` nodes.
    pub(in crate::admin) fn listed(&self, total: usize) -> String {
        match self.nodes.len() {
            count if count == total && count > 1 => format!("all {count} nodes"),
            count if count > LISTED_NODES_MAX + 1 => {
                format!("{} and {} more", self.nodes[..LISTED_NODES_MAX].join(", "), count - LISTED_NODES_MAX)
            }
            _ => self.nodes.join(", "),
        }
    }
}

/// One setting on all nodes that have answered.
#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct Setting {
    pub(in crate::admin) name: String,
    /// The value on which the nodes agree, or `None` if they differ.
    pub(in crate::admin) value: Option<String>,
    /// `None` for a setting that only a later release knows.
    pub(in crate::admin) default: Option<&'static str>,
    pub(in crate::admin) unit: &'static str,
    /// Whether any node has another value than the default.
    pub(in crate::admin) set: bool,
    /// Whether nodes are expected to differ, as in their ports.
    pub(in crate::admin) per_node: bool,
    pub(in crate::admin) about: &'static str,
    pub(in crate::admin) values: Vec<Group>,
}

impl Setting {
    fn new(name: &str, values: Vec<Group>) -> Self {
        let row = rows::find(name);
        let default = row.map(Row::default_in_cluster);
        let is_set = |group: &Group| default.is_some_and(|default| group.value != default);
        let is_size = row.and_then(Row::base_unit) == Some(units::Unit::Bytes);
        Self {
            name: name.to_owned(),
            value: values.first().filter(|_| values.len() == 1).map(|group| group.value.clone()),
            default,
            unit: if is_size { "bytes" } else { row.map_or("", |row| row.unit) },
            set: values.len() > 1 || values.iter().any(is_set),
            per_node: row.is_some_and(Row::is_per_node),
            about: row.map_or("", |row| row.about),
            values,
        }
    }
}

/// The settings of some nodes, side by side.
#[derive(Debug, Clone, Serialize)]
pub(in crate::admin) struct Survey {
    /// The number of nodes that were asked.
    pub(in crate::admin) nodes: usize,
    /// Sorted by name.
    pub(in crate::admin) settings: Vec<Setting>,
    pub(in crate::admin) missed: Vec<MissedNode>,
}

impl Survey {
    /// Asks `nodes` for their settings.
    pub(in crate::admin) async fn gather(
        inspector: &Inspector,
        view: &View,
        nodes: Vec<NodeId>,
        selection: Selection<'_>,
    ) -> Self {
        Self::of(view, &inspector.ask_each(nodes, v1::SettingsQuestion::default()).await, selection)
    }

    fn of(
        view: &View,
        answers: &[(NodeId, Result<v1::SettingsAnswer, NoAnswer>)],
        selection: Selection<'_>,
    ) -> Self {
        let mut values: BTreeMap<&str, Vec<(NodeId, String)>> = BTreeMap::new();
        let mut missed = Vec::new();
        for (node, answer) in answers {
            match answer {
                Ok(answer) => {
                    for setting in &answer.settings {
                        values.entry(&setting.name).or_default().push((*node, setting.value.clone()));
                    }
                }
                Err(why) => missed.push(MissedNode::new(view, *node, why)),
            }
        }
        let settings = values.into_iter().map(|(name, values)| Setting::new(name, Group::all(view, values)));
        let settings = settings.filter(|setting| selection.includes(setting)).collect();
        Self { nodes: answers.len(), settings, missed }
    }
}

/// Formats a value of the setting `name` for people, with its unit. An empty value becomes `""`.
pub(in crate::admin) fn readable(name: &str, value: &str) -> String {
    if value.is_empty() { "\"\"".to_owned() } else { units::with_unit(name, value) }
}

/// Formats a value of the setting `name` as an argument of `capstan settings set` in a shell.
pub(in crate::admin) fn as_argument(name: &str, value: &str) -> String {
    capstan_proto::shell::word(units::with_unit(name, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{PRIMARY, REPLICA, well};

    fn answer(policy: &str, port: &str) -> v1::SettingsAnswer {
        let values = [
            ("maxmemory-policy", policy),
            ("port", port),
            ("appendonly", "yes"),
            ("timeout", "5"),
            ("later", "1"),
        ];
        let settings =
            values.map(|(name, value)| v1::NodeSettingValue { name: name.into(), value: value.into() });
        v1::SettingsAnswer { settings: settings.into(), ..Default::default() }
    }

    #[test]
    fn default_selection_has_differences_and_changed_values_but_no_ports() {
        let answers = [
            (PRIMARY, Ok(answer("allkeys-lru", "7001"))),
            (REPLICA, Ok(answer("noeviction", "7002"))),
            (NodeId([3; 20]), Err(NoAnswer::NotConnected)),
        ];
        let survey = |selection| Survey::of(&well(), &answers, selection);
        let names = |selection| Vec::from_iter(survey(selection).settings.into_iter().map(|it| it.name));
        assert_eq!(names(Selection::Notable), ["maxmemory-policy", "timeout"]);
        assert_eq!(names(Selection::Matching("P*")), ["port"]);
        assert_eq!(names(Selection::All).len(), 5);
        let Survey { nodes, settings, missed } = survey(Selection::Notable);
        assert_eq!((nodes, missed.len()), (3, 1));
        assert_eq!(missed[0].node.node, NodeId([3; 20]).to_string());
        assert!(missed[0].to_string().starts_with("no answer from node "), "{}", missed[0]);
        assert_eq!((settings[0].value.as_deref(), settings[1].value.as_deref()), (None, Some("5")));
        assert_eq!(settings[0].values[1].nodes, ["127.0.0.1:7002"]);
    }

    #[test]
    fn large_group_is_listed_briefly() {
        let group = Group { value: String::new(), nodes: (0..999).map(|at| format!("n{at}")).collect() };
        assert_eq!(
            [1000, 999].map(|total| group.listed(total)),
            ["n0, n1, n2, n3 and 995 more", "all 999 nodes"]
        );
        let five = Group { nodes: group.nodes[..5].to_vec(), ..group };
        assert_eq!(five.listed(6), "n0, n1, n2, n3, n4");
    }
}
