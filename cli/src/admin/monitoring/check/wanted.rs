//! Detects nodes whose settings differ from the wanted values in the cluster state.

use crate::admin::finding::{Finding, Kind, Subject};
use crate::admin::maintenance::settings::survey::{Group, as_argument, readable};
use crate::admin::view::View;
use crate::output::printable;
use capstan_proto::ids::{NodeId, ShardId};
use std::collections::BTreeMap;

/// A wanted value that some nodes lack.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Unmet<'a> {
    name: &'a str,
    /// The shard that has its own wanted value, if any.
    shard: Option<ShardId>,
    /// `None` if the nodes keep a wanted value that has been removed.
    wanted: Option<&'a str>,
    /// Whether the cause is a flag or a variable.
    is_overridden: bool,
}

/// Returns a finding for each wanted value and each reason for which nodes lack it.
pub(super) fn findings(view: &View) -> Vec<Finding> {
    let (settings, mut unmet) = (&view.topology.wanted, BTreeMap::<Unmet<'_>, Vec<(NodeId, String)>>::new());
    for node in view.topology.nodes.values().filter(|node| !node.dead) {
        for found in view.reports.get(&node.id).iter().flat_map(|report| &report.health.unmet_settings) {
            let shard = node.shard.filter(|shard| settings.get(Some(*shard), &found.name).is_some());
            let wanted = settings.get(shard, &found.name).map(String::as_str);
            // The report may be older than the cluster state.
            if wanted.map_or(!found.keeps_removed_value, |wanted| wanted == found.value) {
                continue;
            }
            let difference = format!("{}: {}", readable(&found.name, &found.value), found.why);
            unmet
                .entry(Unmet { name: &found.name, shard, wanted, is_overridden: found.is_overridden })
                .or_default()
                .push((node.id, difference));
        }
    }
    let groups = unmet.into_iter().map(|(wanted, nodes)| (wanted, Group::all(view, nodes)));
    groups
        .flat_map(|(wanted, groups)| groups.into_iter().map(move |group| finding(view, wanted, &group)))
        .collect()
}

fn finding(view: &View, unmet: Unmet<'_>, group: &Group) -> Finding {
    let Unmet { name, shard, wanted, is_overridden } = unmet;
    let nodes = group.listed(usize::MAX);
    let what = match wanted.map(|wanted| readable(name, wanted)) {
        Some(wanted) => {
            format!("the wanted value of {name} is {wanted}, but on {nodes} it is {}", group.value)
        }
        None => format!("{name} has no wanted value any more, but on {nodes} it is still {}", group.value),
    };
    let shard = shard.and_then(|id| view.topology.shards.get(&id));
    let scope = shard.map(|shard| format!(" --shard {}", shard.number)).unwrap_or_default();
    let advice = match wanted.map(|wanted| as_argument(name, wanted)) {
        _ if is_overridden => "remove that flag or variable, and restart the process that gets it".to_owned(),
        Some(argument) => {
            format!("`capstan settings set {name} {argument}{scope}` applies the wanted value again")
        }
        None => format!(
            "`capstan settings set` makes a value wanted again, and `capstan settings unset {name}` returns each node to its own value"
        ),
    };
    Finding::new(Kind::WantedSettingDiffers, Subject::Setting(name.to_owned()), printable(&what))
        .advise(printable(&advice))
}
