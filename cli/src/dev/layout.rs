//! The layout of a dev cluster: its ports, and the ids of its shards and of the requests that form it. The
//! only I/O is reading and writing `dev.json`.
//!
//! The ids are generated once and saved before any server starts. An interrupted formation therefore resumes
//! by sending the same requests, each of which is applied once.

use crate::args::keepers::{META_OFFSET, SENTINEL_OFFSET};
use crate::keeper::PEER_OFFSET;
use capstan_meta::planner::balance::equal_share;
use capstan_proto::env::Env;
use capstan_proto::ids::{BadId, RequestId, ShardId};
use capstan_proto::topology::SlotRun;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The format version of `dev.json`.
const FORMAT: u32 = 2;
/// The older format version of `dev.json`, which is accepted only for a cluster without replicas.
const FORMAT_WITHOUT_REPLICAS: u32 = 1;
/// The format version of a plain group's `dev.json`. An older release must not start that as a cluster.
const FORMAT_PLAIN: u32 = 3;
const DEFAULT_PORT: u16 = 7000;
const DEFAULT_SHARDS: u16 = 3;
const DEFAULT_REPLICAS: u16 = 1;
const DEFAULT_PLAIN_REPLICAS: u16 = 2;
const DEFAULT_META_SERVERS: u16 = 3;

/// The layout requested on the command line. `None` means the existing cluster's value, or the default for a
/// new cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LayoutRequest {
    pub(crate) port: Option<u16>,
    pub(crate) shards: Option<u16>,
    pub(crate) replicas: Option<u16>,
    pub(crate) meta: Option<u16>,
    pub(crate) plain: bool,
}

/// A shard as stored in `dev.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// The shard id, as 40 hex digits.
    pub(crate) id: String,
    /// The id of the request that makes a node its primary.
    pub(crate) join: String,
    /// The id of the request that assigns its slots.
    pub(crate) slots: String,
    /// The ids of the requests that make nodes its replicas.
    #[serde(default)]
    pub(crate) replicas: Vec<String>,
}

/// The layout of a dev cluster.
///
/// The first ports belong to the initial primaries, in shard order. The first replica of each shard follows
/// in the same order, then the second, and so on. Failovers change the primaries, but not which shard a node
/// belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    format: u32,
    pub(crate) port: u16,
    pub(crate) meta: u16,
    pub(crate) replicas: u16,
    pub(crate) shards: Vec<Shard>,
}

/// The parsed ids of a shard and of the requests that form it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShardIds {
    pub(crate) shard: ShardId,
    pub(crate) join: RequestId,
    pub(crate) slots: RequestId,
    pub(crate) replicas: Vec<RequestId>,
}

impl Layout {
    /// Creates a layout with new random ids. Fails if `requested` is not a valid cluster.
    pub(crate) fn generate(env: &Env, requested: LayoutRequest) -> Result<Self, String> {
        let id = |bytes: usize| -> String {
            let mut id = vec![0; bytes];
            env.random.fill(&mut id);
            id.iter().map(|b| format!("{b:02x}")).collect()
        };
        let (format, shards, replicas) = match requested.plain {
            true => (FORMAT_PLAIN, 1, DEFAULT_PLAIN_REPLICAS),
            false => (FORMAT, DEFAULT_SHARDS, DEFAULT_REPLICAS),
        };
        let replicas = requested.replicas.unwrap_or(replicas);
        let shard = |_| Shard {
            id: id(20),
            join: id(16),
            slots: id(16),
            replicas: (0..replicas).map(|_| id(16)).collect(),
        };
        let layout = Self {
            format,
            port: requested.port.unwrap_or(DEFAULT_PORT),
            meta: requested.meta.unwrap_or(DEFAULT_META_SERVERS),
            replicas,
            shards: (0..requested.shards.unwrap_or(shards)).map(shard).collect(),
        };
        layout.check().map(|()| layout)
    }

    fn check(&self) -> Result<(), String> {
        if ![FORMAT, FORMAT_PLAIN].contains(&self.format)
            && (self.format != FORMAT_WITHOUT_REPLICAS || self.replicas != 0)
        {
            return Err(format!(
                "it has format {}, this program reads up to format {FORMAT_PLAIN}",
                self.format
            ));
        }
        let (shards, nodes) = (self.shards.len(), self.nodes());
        if nodes == 0 || nodes > usize::from(META_OFFSET) || self.meta == 0 {
            return Err(format!(
                "{shards} shards with {} replicas each and {} meta servers are not a valid cluster: it needs 1 to {META_OFFSET} data nodes",
                self.replicas, self.meta
            ));
        }
        if self.shards.iter().any(|shard| shard.replicas.len() != usize::from(self.replicas)) {
            return Err(format!("not every shard has {} replicas", self.replicas));
        }
        let top = self
            .port
            .checked_add(PEER_OFFSET)
            .and_then(|p| p.checked_add(META_OFFSET)?.checked_add(self.meta));
        top.map(|_| ()).ok_or_else(|| format!("with --port {} the peer ports would pass 65535", self.port))
    }

    /// Checks that the layout agrees with every value given in `requested`.
    pub(crate) fn matches(&self, requested: LayoutRequest) -> Result<(), String> {
        let differs = |name: &str, have: usize, want: Option<u16>| match want {
            Some(want) if usize::from(want) != have => Err(format!(
                "this directory holds a cluster with --{name} {have}, not {want}: omit that flag, or choose another --dir"
            )),
            Some(_) | None => Ok(()),
        };
        if requested.plain && !self.is_plain() {
            return Err(
                "this directory holds a cluster, not a plain group: omit --plain, or choose another --dir"
                    .to_owned(),
            );
        }
        differs("port", usize::from(self.port), requested.port)?;
        differs("shards", self.shards.len(), requested.shards)?;
        differs("replicas", usize::from(self.replicas), requested.replicas)?;
        differs("meta", usize::from(self.meta), requested.meta)
    }

    /// Loads the layout from `dir`, or returns `None` if no cluster was ever started there.
    pub(crate) fn load(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join("dev.json");
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let bad =
            |why: String| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {why}", path.display()));
        let layout: Self = serde_json::from_slice(&text).map_err(|e| bad(e.to_string()))?;
        layout.check().map_err(bad)?;
        layout.ids().map_err(|e| bad(e.to_string()))?;
        Ok(Some(layout))
    }

    /// Writes `dev.json` atomically.
    pub(crate) fn save(&self, env: &Env, dir: &Path) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        env.disk.replace(&dir.join("dev.json"), &text)
    }

    /// Returns whether this is a plain group.
    pub(crate) const fn is_plain(&self) -> bool {
        self.format == FORMAT_PLAIN
    }

    /// Returns the Sentinel port of the data node on `port`, if the nodes have one.
    pub(crate) fn sentinel_port(&self, port: u16) -> Option<u16> {
        self.is_plain().then_some(port + SENTINEL_OFFSET)
    }

    /// Returns the number of data nodes.
    fn nodes(&self) -> usize {
        self.shards.len() * (1 + usize::from(self.replicas))
    }

    /// Returns the ports of the data nodes.
    pub(crate) fn node_ports(&self) -> impl Iterator<Item = u16> + use<> {
        (self.port..).take(self.nodes())
    }

    /// Returns the ports of the shard at `index`, its initial primary first.
    pub(crate) fn ports_of(&self, index: usize) -> impl Iterator<Item = u16> + use<> {
        self.node_ports().skip(index).step_by(self.shards.len().max(1))
    }

    /// Returns the id and port of each meta server.
    pub(crate) fn meta_servers(&self) -> impl Iterator<Item = (u64, u16)> {
        (1..=u64::from(self.meta)).zip(self.port + META_OFFSET..)
    }

    /// Returns the addresses of the meta servers.
    pub(crate) fn meta_addresses(&self) -> Vec<String> {
        self.meta_servers().map(|(_, port)| format!("127.0.0.1:{port}")).collect()
    }

    /// Returns the initial slots of the shard at `index`.
    pub(crate) fn slots(&self, index: usize) -> Option<SlotRun> {
        equal_share(index, self.shards.len())
    }

    /// Parses the ids of each shard and of the requests that form it.
    pub(crate) fn ids(&self) -> Result<Vec<ShardIds>, BadId> {
        let read = |shard: &Shard| {
            Ok(ShardIds {
                shard: shard.id.parse()?,
                join: shard.join.parse()?,
                slots: shard.slots.parse()?,
                replicas: shard.replicas.iter().map(|request| request.parse()).collect::<Result<_, _>>()?,
            })
        };
        self.shards.iter().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::slot::SLOTS;

    fn layout(shards: u16) -> Layout {
        let request = LayoutRequest { shards: Some(shards), replicas: Some(0), ..LayoutRequest::default() };
        Layout::generate(&Env::real(), request).expect("possible")
    }

    #[test]
    fn shards_cover_every_slot_once() {
        for shards in [1, 2, 3, 7, 50] {
            let layout = layout(shards);
            let mut next = 0;
            for place in 0..usize::from(shards) {
                let run = layout.slots(place).expect("a part");
                assert_eq!(run.first.number(), next, "{shards} shards");
                next = run.last.number() + 1;
            }
            assert_eq!(next, SLOTS);
        }
        let lasts = [0, 1, 2].map(|place| layout(3).slots(place).expect("a part").last.number());
        assert_eq!(lasts, [5460, 10922, 16383]);
    }

    #[test]
    fn a_layout_reads_back_and_refuses_another_shape() {
        let dir = tempfile::tempdir().expect("a directory");
        let env = Env::real();
        assert!(Layout::load(dir.path()).expect("nothing there").is_none());
        let layout = layout(3);
        layout.save(&env, dir.path()).expect("saved");
        assert_eq!(Layout::load(dir.path()).expect("there"), Some(layout.clone()));
        assert_eq!(layout.matches(LayoutRequest::default()), Ok(()));
        let error = layout
            .matches(LayoutRequest { shards: Some(5), ..LayoutRequest::default() })
            .expect_err("another shape");
        assert!(error.contains("--shards 3"), "{error}");
    }

    #[test]
    fn invalid_layout_is_refused_before_anything_starts() {
        let found = |request| Layout::generate(&Env::real(), request);
        let many = LayoutRequest { shards: Some(30), replicas: Some(1), ..LayoutRequest::default() };
        assert!(found(many).expect_err("60 data nodes").contains("1 to 50 data nodes"));
        assert!(found(LayoutRequest { port: Some(60_000), ..LayoutRequest::default() }).is_err());
        assert!(
            found(LayoutRequest { port: Some(22_000), meta: Some(1), ..LayoutRequest::default() }).is_ok()
        );
    }

    #[test]
    fn ports_of_a_shard_are_spaced_by_the_shard_count() {
        let layout =
            Layout::generate(&Env::real(), LayoutRequest { replicas: Some(2), ..LayoutRequest::default() })
                .expect("possible");
        assert_eq!(layout.node_ports().collect::<Vec<_>>(), (7000..7009).collect::<Vec<_>>());
        assert_eq!(layout.ports_of(1).collect::<Vec<_>>(), [7001, 7004, 7007]);
        assert_eq!(layout.ids().expect("ids")[1].replicas.len(), 2);
    }

    #[test]
    fn format_without_replicas_is_still_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = format!(
            r#"{{"format":1,"port":7000,"meta":3,"replicas":0,"shards":[{{"id":"{}","join":"{}","slots":"{}"}}]}}"#,
            "ab".repeat(20),
            "cd".repeat(16),
            "ef".repeat(16)
        );
        std::fs::write(dir.path().join("dev.json"), text).expect("written");
        let layout = Layout::load(dir.path()).expect("readable").expect("there");
        assert_eq!(layout.node_ports().collect::<Vec<_>>(), [7000]);
        assert_eq!(layout.matches(LayoutRequest::default()), Ok(()));
        assert!(layout.matches(LayoutRequest { replicas: Some(1), ..LayoutRequest::default() }).is_err());
    }

    #[test]
    fn a_damaged_layout_is_an_error_that_names_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        for text in ["", "{}", "{\"format\":1,\"port\":7000,\"meta\":3,\"replicas\":0,\"shards\":[]}"] {
            std::fs::write(dir.path().join("dev.json"), text).expect("written");
            let error = Layout::load(dir.path()).expect_err(text).to_string();
            assert!(error.contains("dev.json"), "{error}");
        }
    }
}
