//! The URLs of the console's pages: how they are read from a request, and written into a link.

use super::actions::Action;
use crate::admin::live::slots::Measure;
use crate::admin::live::timeline::Topic;
use crate::args::monitoring::{NodeColumn, SlowCommandOrder};
use capstan_proto::ids::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A page, with the choices that its query has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PageUrl {
    Overview(StripQuery),
    Shards(ListQuery),
    Shard(u32),
    Nodes(ListQuery),
    Node(NodeId),
    History(HistoryQuery),
    /// The event at this index of the meta group's log.
    Event(u64),
    Search(SearchQuery),
    Index(IndexQuery),
    Indexes,
    BigKeys,
    HotKeys,
    SlowLog(SlowLogQuery),
    Settings(SettingsQuery),
    /// The manual's entry for findings that has this anchor.
    Manual(String),
    /// The plan of an action, with the question whether to run it.
    Plan(Action),
    /// The output of the action with this number.
    Job(u64),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StripQuery {
    /// What the strip shows; `None` for the shards.
    pub(super) by: Option<Measure>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ListQuery {
    /// A text that each row must contain.
    pub(super) q: Option<String>,
    /// The only host whose nodes are listed.
    pub(super) host: Option<String>,
    pub(super) sort: Option<NodeColumn>,
    /// The number of rows to skip.
    pub(super) from: Option<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HistoryQuery {
    /// A text that each event must contain.
    pub(super) q: Option<String>,
    pub(super) topic: Option<Topic>,
    /// The id of the shard or node that each event must be about.
    pub(super) about: Option<String>,
    /// The index that each event must precede.
    pub(super) before: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SearchQuery {
    /// A shard, a node, a slot, a host or else a key.
    pub(super) q: Option<String>,
    /// A key, even if it looks like something else.
    pub(super) key: Option<String>,
}

/// A search index. Its name is in the query, because a browser would resolve a name such as `..` in a path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IndexQuery {
    #[serde(default)]
    pub(super) name: String,
    /// The number of nodes to skip.
    pub(super) from: Option<usize>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SlowLogQuery {
    pub(super) sort: Option<SlowCommandOrder>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SettingsQuery {
    /// A text that each setting's name must contain. It is sought among all settings.
    pub(super) q: Option<String>,
    /// Whether defaults, ports and paths are listed too.
    pub(super) all: Option<bool>,
}

impl PageUrl {
    /// Returns the page of the search index `name`.
    pub(super) fn index(name: &str) -> Self {
        Self::Index(IndexQuery { name: name.to_owned(), from: None })
    }

    /// Parses the path and the query of a URL. Returns `None` if there is no such page.
    pub(super) fn parse(url: &str) -> Option<Self> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        Some(match Vec::from_iter(path.strip_prefix('/')?.split('/'))[..] {
            [""] => Self::Overview(read(query)?),
            ["shards"] => Self::Shards(read(query)?),
            ["shards", number] => Self::Shard(number.parse().ok()?),
            ["nodes"] => Self::Nodes(read(query)?),
            ["nodes", id] => Self::Node(id.parse().ok()?),
            ["history"] => Self::History(read(query)?),
            ["history", index] => Self::Event(index.parse().ok()?),
            ["search"] => Self::Search(read(query)?),
            ["indexes"] => Self::Indexes,
            ["index"] => Self::Index(read(query)?),
            ["big-keys"] => Self::BigKeys,
            ["hot-keys"] => Self::HotKeys,
            ["slow-log"] => Self::SlowLog(read(query)?),
            ["settings"] => Self::Settings(read(query)?),
            ["manual", anchor] if anchor.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') => {
                Self::Manual(anchor.to_owned())
            }
            ["actions"] => Self::Plan(read(query)?),
            ["actions", number] => Self::Job(number.parse().ok()?),
            _ => return None,
        })
    }

    /// Returns whether the page follows the cluster. The others show one moment.
    pub(super) const fn is_live(&self) -> bool {
        !matches!(self, Self::Event(_) | Self::Manual(_) | Self::Plan(_))
    }
}

/// Reads a query. A form sends a field that was left empty, which counts as absent.
fn read<T: DeserializeOwned>(query: &str) -> Option<T> {
    let given = Vec::from_iter(query.split('&').filter(|field| !field.ends_with('=')));
    serde_urlencoded::from_str(&given.join("&")).ok()
}

fn write(f: &mut fmt::Formatter<'_>, path: &str, query: &impl Serialize) -> fmt::Result {
    match serde_urlencoded::to_string(query).unwrap_or_default() {
        query if query.is_empty() => f.write_str(path),
        query => write!(f, "{path}?{query}"),
    }
}

impl fmt::Display for PageUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overview(query) => write(f, "/", query),
            Self::Shards(query) => write(f, "/shards", query),
            Self::Shard(number) => write!(f, "/shards/{number}"),
            Self::Nodes(query) => write(f, "/nodes", query),
            Self::Node(id) => write!(f, "/nodes/{id}"),
            Self::History(query) => write(f, "/history", query),
            Self::Event(index) => write!(f, "/history/{index}"),
            Self::Search(query) => write(f, "/search", query),
            Self::Indexes => f.write_str("/indexes"),
            Self::Index(query) => write(f, "/index", query),
            Self::BigKeys => f.write_str("/big-keys"),
            Self::HotKeys => f.write_str("/hot-keys"),
            Self::SlowLog(query) => write(f, "/slow-log", query),
            Self::Settings(query) => write(f, "/settings", query),
            Self::Manual(anchor) => write!(f, "/manual/{anchor}"),
            Self::Plan(action) => write(f, "/actions", action),
            Self::Job(number) => write!(f, "/actions/{number}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_reads_back_as_it_is_written() {
        let node = NodeId([0xab; 20]);
        for url in [
            "/",
            "/?by=load",
            "/shards/3",
            "/nodes?host=a%3Cb&sort=lag&from=100",
            &format!("/nodes/{node}"),
            "/history?q=a+%26+b%3D&topic=failover&before=9",
            "/search?key=12",
            "/index?name=..%2F%23a+%26%3D&from=50",
            "/index?name=",
            "/big-keys",
            "/hot-keys",
            "/slow-log?sort=slowest",
            "/settings?q=max&all=true",
            "/manual/node-down",
            &format!("/actions?verb=failover&shard=2&node={node}"),
        ] {
            assert_eq!(PageUrl::parse(url).map(|parsed| parsed.to_string()).as_deref(), Some(url));
        }
        assert_eq!(PageUrl::parse("/history?q=&topic="), Some(PageUrl::History(HistoryQuery::default())));
        for url in [
            "",
            "//other.example",
            "/shards/x",
            "/manual/a\nb",
            "/nodes/1/2",
            "/?by=colour",
            "/actions?verb=lost",
        ] {
            assert_eq!(PageUrl::parse(url), None, "{url}");
        }
    }
}
