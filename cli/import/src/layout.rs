//! The mapping from slots to primaries, as `CLUSTER NODES` reports it. A standalone server serves all slots.

use crate::resp::field;
use capstan_proto::slot::{SLOTS, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// The field of INFO that only the nodes of a plain group have.
pub(crate) const PLAIN_GROUP_EPOCH: &str = "capstan_plain_group_epoch";

/// The addresses at which a node is dialed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) first: String,
    /// Tried if no connection to `first` can be opened.
    pub(crate) second: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The addresses of the primaries, sorted. Healthy primaries without slots are included, because they
    /// have keys while a slot moves to them.
    pub(crate) primaries: Vec<String>,
    /// The config epoch of each of `primaries`.
    epochs: Vec<u64>,
    /// For each slot, an index into `primaries`.
    owners: Vec<Option<u16>>,
    /// All nodes, including replicas. Any of them can be asked for CLUSTER NODES at the next refresh.
    pub(crate) nodes: Vec<String>,
    /// Maps a node's `IP:PORT` to its `HOSTNAME:PORT`, if it announces a host name that no other node shares
    /// on that port.
    pub(crate) host_names: BTreeMap<String, String>,
}

impl Layout {
    pub(crate) fn single(address: &str) -> Self {
        let nodes = vec![address.to_owned()];
        let owners = vec![Some(0); SLOTS.into()];
        Self { primaries: nodes.clone(), epochs: vec![0], owners, nodes, host_names: BTreeMap::new() }
    }

    /// Returns the layout of a plain group from the INFO of the node at `asked`, or `None` if that node is no
    /// member of one. The nodes of `self` stay known, because a replica names only its primary.
    pub(crate) fn of_plain_group(&self, info: &str, asked: &str) -> Option<Self> {
        let epoch = field(info, PLAIN_GROUP_EPOCH)?.parse().ok().filter(|epoch| *epoch > 0)?;
        let address = |host: &str, port: &str| complete(&format!("{host}:{port}"), asked);
        // The primary of a standby calls itself a replica of port 0.
        let primary = field(info, "master_host").zip(field(info, "master_port").filter(|port| *port != "0"));
        let primary = primary.map_or_else(|| asked.to_owned(), |(host, port)| address(host, port));
        let replica = |line: &str| {
            let (_, fields) = line.strip_prefix("slave")?.split_once(':')?;
            let value = |name: &str| fields.split(',').find_map(|pair| pair.strip_prefix(name));
            Some(address(value("ip=")?, value("port=")?))
        };
        let known = self.nodes.iter().cloned().chain(info.lines().filter_map(replica));
        let nodes = Vec::from_iter(BTreeSet::from_iter(known.chain([primary.clone()])));
        Some(Self { epochs: vec![epoch], nodes, ..Self::single(&primary) })
    }

    /// Parses the reply of the node at `asked`. With `prefers_names`, announced host names are used instead
    /// of IP addresses, because TLS certificates name hosts.
    pub(crate) fn parse(text: &str, asked: &str, prefers_names: bool) -> Self {
        let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split(' ').collect()).collect();
        let (mut primaries, mut nodes, mut named) = (Vec::new(), Vec::new(), Vec::new());
        for row in &rows {
            let [_, address, flags, _, _, _, epoch, link, slots @ ..] = &row[..] else { continue };
            let has = |flag| flags.split(',').any(|it| it == flag);
            // Keep a primary that has slots but no address, so that connecting to it fails. Skipping it would
            // silently leave its keys out.
            if has("handshake") || (has("noaddr") && slots.is_empty()) {
                continue;
            }
            let by_name = announced(address, asked, true);
            // A lone node may not know its own address.
            let address =
                if rows.len() == 1 { asked.to_owned() } else { announced(address, asked, prefers_names) };
            let ranges: Vec<(usize, usize)> = slots.iter().filter_map(|text| range(text)).collect();
            let is_down = has("fail") || has("fail?") || *link == "disconnected";
            if has("master") && !(ranges.is_empty() && is_down) {
                primaries.push((address.clone(), ranges, epoch.parse::<u64>().unwrap_or_default()));
            }
            if rows.len() > 1 && by_name != address {
                named.push((address.clone(), by_name));
            }
            nodes.push(address);
        }
        // Ignore a host name and port that several nodes share, because it may lead to any of them.
        let is_unique = |name: &String| named.iter().filter(|(_, other)| other == name).count() == 1;
        let host_names = named.iter().filter(|(_, name)| is_unique(name)).cloned().collect();
        primaries.sort();
        nodes.sort();
        let mut owners = vec![None; SLOTS.into()];
        for (index, (_, ranges, _)) in (0..=u16::MAX).zip(&primaries) {
            for (first, last) in ranges {
                owners.get_mut(*first..=*last).unwrap_or_default().fill(Some(index));
            }
        }
        let (primaries, epochs) = primaries.into_iter().map(|(address, _, epoch)| (address, epoch)).unzip();
        Self { primaries, epochs, owners, nodes, host_names }
    }

    pub(crate) fn owner(&self, slot: Slot) -> Option<&str> {
        self.owners[slot.index()].map(|index| &*self.primaries[usize::from(index)])
    }

    /// Returns the primaries that have slots.
    pub(crate) fn serving(&self) -> Vec<String> {
        let mut serves = vec![false; self.primaries.len()];
        self.owners.iter().flatten().for_each(|index| serves[usize::from(*index)] = true);
        self.primaries.iter().zip(serves).filter(|(_, serves)| *serves).map(|(it, _)| it.clone()).collect()
    }

    /// Returns a primary's config epoch and its number of slots.
    pub(crate) fn epoch_and_slot_count(&self, node: &str) -> (u64, usize) {
        let Some(index) = self.primaries.iter().position(|it| it == node) else { return (0, 0) };
        (self.epochs[index], self.owners.iter().flatten().filter(|it| usize::from(**it) == index).count())
    }

    pub(crate) fn has_same_owners(&self, other: &Self) -> bool {
        Slot::all().all(|slot| self.owner(slot) == other.owner(slot))
    }
}

/// Parses a slot field of CLUSTER NODES: `FIRST-LAST`, or a single slot. Returns `None` for the bracketed
/// entry of a migrating or importing slot.
fn range(text: &str) -> Option<(usize, usize)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some((first.parse().ok()?, last.parse().ok()?))
}

/// Extracts the address from `IP:PORT@BUS[,HOSTNAME[,...]]`.
fn announced(text: &str, asked: &str, prefers_names: bool) -> String {
    let address = text.split(['@', ',']).next().unwrap_or_default();
    let name = text.split(',').nth(1).filter(|name| prefers_names && !name.is_empty());
    match name.zip(address.rsplit_once(':')) {
        Some((name, (_, port))) => format!("{name}:{port}"),
        None => complete(address, asked),
    }
}

/// Makes an address reported by the server at `asked` connectable: an unknown host becomes that server's
/// host, and an IPv6 address gets brackets.
pub(crate) fn complete(address: &str, asked: &str) -> String {
    match address.rsplit_once(':') {
        Some(("" | "?", port)) => {
            format!("{}:{port}", asked.rsplit_once(':').map_or(asked, |(host, _)| host))
        }
        Some((host, port)) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}"),
        Some(_) | None => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_primaries_count_only_while_they_own_slots() {
        let text = "a :1@11 myself,master - 0 0 1 connected 0-9 12 [10->-b]\n\
                    b ::1:2@12,two master - 0 0 2 connected\n\
                    c h:3@13 master,fail - 0 0 3 disconnected 16383 5-2 70000\n\
                    d h:4@14 master - 0 0 4 disconnected\n\
                    e h:5@15 slave a 0 0 1 connected\n\
                    f :0@0 master,noaddr - 0 0 1 disconnected\n";
        let layout = Layout::parse(text, "h:1", false);
        assert_eq!(layout.primaries, ["[::1]:2", "h:1", "h:3"]);
        assert_eq!((layout.serving(), layout.nodes.len()), (vec!["h:1".into(), "h:3".into()], 5));
        let owner = |slot| layout.owner(Slot::new(slot).unwrap());
        assert_eq!(
            [owner(9), owner(10), owner(12), owner(16383)],
            [Some("h:1"), None, Some("h:1"), Some("h:3")]
        );
        assert!(Layout::parse(text, "h:1", true).primaries.contains(&"two:2".into()));
    }

    #[test]
    fn a_host_name_counts_only_if_it_leads_to_one_node() {
        let text = "a 10.0.0.1:1@11,one myself,master - 0 0 1 connected 0\n\
                    b 10.0.0.2:1@11,,tls-port=0 master - 0 0 2 connected 1\n\
                    c 10.0.0.3:1@11,pool master - 0 0 3 connected 2\n\
                    d 10.0.0.4:1@11,pool slave c 0 0 3 connected\n";
        assert_eq!(
            Layout::parse(text, "h:1", false).host_names,
            [("10.0.0.1:1".into(), "one:1".into())].into()
        );
        assert!(Layout::parse(text, "h:1", true).host_names.is_empty());
    }
}
