//! Names the wanted values of a backup that the cluster lacks. A restore does not apply them, because a value such as
//! `maxmemory` may not suit the cluster's hosts.

use crate::admin::maintenance::settings::survey::as_argument;
use crate::output::printable;
use capstan_proto::topology::Topology;
use capstan_proto::wanted::WantedRow;

/// Returns a line for each wanted value of `backed_up` that `present` does not have.
pub(super) fn missing(backed_up: &Topology, present: &Topology) -> Vec<String> {
    let describe = |WantedRow { shard, name, value }| {
        let value = value.filter(|value| present.wanted.get(shard, &name) != Some(value))?;
        let scope = match shard.and_then(|id| backed_up.shards.get(&id)) {
            Some(shard) => format!(" for its shard {}", shard.number),
            None => String::new(),
        };
        Some(printable(&format!(
            "not restored, unless you set it with `capstan settings set`: the backup's wanted value {name} {}{scope}",
            as_argument(&name, &value)
        )))
    };
    backed_up.wanted.rows().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::wanted::WantedSettings;

    #[test]
    fn only_values_that_the_cluster_lacks_are_named() {
        let mut wanted = WantedSettings::default();
        wanted.change(WantedRow { shard: None, name: "appendfsync".into(), value: Some("always".into()) });
        let mut backed_up = Topology::default();
        backed_up.wanted = wanted.into();
        let lines = missing(&backed_up, &Topology::default());
        assert!(matches!(&lines[..], [line] if line.ends_with("appendfsync always")), "{lines:?}");
        assert!(missing(&backed_up, &backed_up).is_empty());
    }
}
