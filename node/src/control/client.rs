//! The client of the meta group: chooses which server to contact next, and keeps channels to the servers.
//!
//! It tries the leader if one is known, and otherwise the servers in turn: the configured ones, and then
//! any others that the leader has named as members. It never retries a request itself, because only the
//! caller knows whether that is safe. A channel is kept while its server responds, even if only to report
//! that it knows no leader, until the caller settles on one server.

use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::rpc::redirect;
use capstan_proto::rpc::transport::{self, BadAddress};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tonic::Status;
use tonic::transport::Channel;

/// Maximum number of cached channels, to configured servers and to those named in redirects.
const CHANNELS_MAX: usize = 32;
/// Maximum number of members' addresses that are taken from the leader.
const MEMBERS_MAX: usize = 12;

/// A client of the meta group: the known servers, which of them to contact next, and the open channels to
/// them.
pub struct MetaGroup {
    env: Env,
    secret: Secret,
    servers: Arc<Mutex<Servers>>,
    choice: Mutex<Selection>,
}

/// The addresses of the meta servers.
#[derive(Debug, Default)]
struct Servers {
    /// Never empty.
    configured: Vec<String>,
    /// The other members, as the leader has last named them.
    learned: Vec<String>,
}

#[derive(Default)]
struct Selection {
    leader: Option<String>,
    next: usize,
    /// Whether servers are chosen from the list at random instead of in order.
    is_random: bool,
    channels: BTreeMap<String, Channel>,
}

impl fmt::Debug for MetaGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetaGroup").field("servers", &self.servers()).finish_non_exhaustive()
    }
}

/// An invalid list of meta servers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadList {
    #[error("no meta server is configured: pass --meta HOST:PORT,...")]
    Empty,
    /// An entry is not a valid address.
    #[error("--meta: {0}")]
    Address(#[from] BadAddress),
}

impl MetaGroup {
    /// Creates a client for the servers in `list`, written `HOST:PORT,...`. Does not connect yet.
    pub fn new(env: &Env, secret: &Secret, list: &str) -> Result<Self, BadList> {
        let (servers, choice) = Default::default();
        let group = Self { env: env.clone(), secret: secret.clone(), servers, choice };
        group.set_servers(list).map(|()| group)
    }

    /// Creates a client that shares this one's server list, but chooses and connects by itself.
    pub(super) fn sibling(&self) -> Self {
        let (env, secret, servers) = (self.env.clone(), self.secret.clone(), Arc::clone(&self.servers));
        Self { env, secret, servers, choice: Mutex::default() }
    }

    /// Replaces the server list, and forgets the known leader.
    pub(super) fn set_servers(&self, list: &str) -> Result<(), BadList> {
        *self.servers.lock() = Servers { configured: self.parse_list(list)?, learned: Vec::new() };
        self.choice.lock().leader = None;
        Ok(())
    }

    /// Records the members that the leader has named, so that the group is still found after autopilot has
    /// replaced all configured servers. An empty list changes nothing.
    pub(super) fn learn_members(&self, mut members: Vec<String>) {
        if members.is_empty() {
            return;
        }
        let configured = self.servers.lock().configured.clone();
        members.truncate(MEMBERS_MAX);
        let is_valid = |address: &str| transport::channel(&self.env, &self.secret, address).is_ok();
        members.retain(|address| !configured.contains(address) && is_valid(address));
        self.servers.lock().learned = members;
    }

    /// Parses and validates a server list.
    pub(super) fn parse_list(&self, list: &str) -> Result<Vec<String>, BadList> {
        let known: Vec<String> =
            list.split(',').map(str::trim).filter(|a| !a.is_empty()).map(str::to_owned).collect();
        if known.is_empty() {
            return Err(BadList::Empty);
        }
        known.iter().try_for_each(|address| self.channel(address).map(drop))?;
        Ok(known)
    }

    /// Returns the address and channel of the server to contact now: the presumed leader, or else the current
    /// entry of the server list. A leader whose address is invalid is forgotten.
    pub fn pick(&self) -> Result<(String, Channel), BadAddress> {
        let (leader, listed) = {
            let (mut servers, choice) = (self.servers(), self.choice.lock());
            (choice.leader.clone(), servers.swap_remove(choice.next % servers.len()))
        };
        if let Some(leader) = leader {
            match self.channel(&leader) {
                Ok(channel) => return Ok((leader, channel)),
                Err(_) => self.choice.lock().leader = None,
            }
        }
        self.channel(&listed).map(|channel| (listed, channel))
    }

    /// Records that a request to `address` failed. Follows the redirect in `status` if there is one, and
    /// otherwise moves to the next server.
    pub fn failed(&self, address: &str, status: &Status) {
        let mut choice = self.choice.lock();
        if !redirect::answered(status) {
            choice.channels.remove(address);
        }
        match redirect::leader(status) {
            Some(leader) if leader != address => choice.leader = Some(leader.to_owned()),
            Some(_) | None => self.step(&mut choice, address),
        }
    }

    /// Records that `address` stopped responding, and moves to the next server.
    pub fn mark_unreachable(&self, address: &str) {
        let mut choice = self.choice.lock();
        // Do not reuse the connection, which may be dead.
        choice.channels.remove(address);
        self.step(&mut choice, address);
    }

    /// Switches to choosing servers at random, so that many nodes spread over all of them. Returns `false` if
    /// that was already the case.
    pub fn randomize(&self) -> bool {
        let mut choice = self.choice.lock();
        if !choice.is_random {
            (choice.next, choice.leader) = (self.below(self.servers().len()), None);
        }
        !std::mem::replace(&mut choice.is_random, true)
    }

    fn below(&self, bound: usize) -> usize {
        self.env.random.u64() as usize % bound.max(1)
    }

    fn step(&self, choice: &mut Selection, address: &str) {
        let skipped = if choice.is_random { self.below(self.servers().len() - 1) } else { 0 };
        match &choice.leader {
            // The presumed leader failed. Forget it, so that the server list is used again from where it
            // was left.
            Some(leader) if leader == address => choice.leader = None,
            // A redirect has named another server as the leader meanwhile, so try that one next.
            Some(_) => {}
            None => choice.next = choice.next.wrapping_add(1 + skipped),
        }
    }

    /// Records that `address` responded as the leader, and closes the other channels.
    pub fn set_leader(&self, address: &str) {
        self.choice.lock().leader = Some(address.to_owned());
        self.keep_only(address);
    }

    /// Closes the channels to all servers except `address`, because each open connection costs its server one
    /// ping per second.
    pub fn keep_only(&self, address: &str) {
        self.choice.lock().channels.retain(|other, _| other == address);
    }

    /// Returns the address of the presumed leader.
    pub(super) fn leader(&self) -> Option<String> {
        self.choice.lock().leader.clone()
    }

    /// Returns the server list, which is never empty.
    pub(super) fn servers(&self) -> Vec<String> {
        let servers = self.servers.lock();
        [&servers.configured[..], &servers.learned].concat()
    }

    /// Returns the channel to `address`, which connects on first use.
    pub(super) fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        let mut choice = self.choice.lock();
        if let Some(channel) = choice.channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = transport::channel(&self.env, &self.secret, address)?;
        if choice.channels.len() >= CHANNELS_MAX {
            choice.channels.clear();
        }
        choice.channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(list: &str) -> MetaGroup {
        MetaGroup::new(&Env::real(), &Secret::NONE, list).expect("addresses")
    }

    fn picked(group: &MetaGroup) -> String {
        group.pick().expect("a channel").0
    }

    #[tokio::test]
    async fn a_redirect_is_followed_and_a_dead_leader_leads_back_to_the_list() {
        let group = group("127.0.0.1:1, 127.0.0.1:2");
        assert_eq!(picked(&group), "127.0.0.1:1");
        group.failed("127.0.0.1:1", &redirect::not_leader(Some("127.0.0.1:3")));
        assert_eq!(picked(&group), "127.0.0.1:3");
        group.failed("127.0.0.1:3", &Status::unavailable("gone"));
        assert_eq!(picked(&group), "127.0.0.1:1");
        group.mark_unreachable("127.0.0.1:1");
        assert_eq!(picked(&group), "127.0.0.1:2");
        group.mark_unreachable("127.0.0.1:2");
        assert_eq!(picked(&group), "127.0.0.1:1");
    }

    #[tokio::test]
    async fn members_that_the_leader_names_are_tried_after_the_configured_servers() {
        let group = group("127.0.0.1:1");
        let sibling = group.sibling();
        group.learn_members(["127.0.0.1:2", "nonsense", "127.0.0.1:1"].map(String::from).into());
        group.learn_members(Vec::new());
        assert_eq!(sibling.servers(), ["127.0.0.1:1", "127.0.0.1:2"]);
        sibling.mark_unreachable("127.0.0.1:1");
        assert_eq!((picked(&group), picked(&sibling)), ("127.0.0.1:1".into(), "127.0.0.1:2".into()));
        group.set_servers("127.0.0.1:3").expect("an address");
        assert_eq!(sibling.servers(), ["127.0.0.1:3"]);
    }

    #[tokio::test]
    async fn redirect_to_an_invalid_address_is_ignored() {
        let group = group("127.0.0.1:1");
        group.failed("127.0.0.1:1", &redirect::not_leader(Some("nonsense")));
        assert_eq!(picked(&group), "127.0.0.1:1");
    }

    #[tokio::test]
    async fn a_list_without_an_address_or_with_a_bad_one_is_refused() {
        let made = |list| MetaGroup::new(&Env::real(), &Secret::NONE, list).map(drop);
        assert_eq!(made(" ,"), Err(BadList::Empty));
        assert!(matches!(made("127.0.0.1:1,nonsense"), Err(BadList::Address(_))));
    }

    #[tokio::test]
    async fn randomized_nodes_spread_over_all_servers_also_after_a_failure() {
        let first_two = |_| {
            let group = group("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3");
            assert!(group.randomize() && !group.randomize());
            let first = picked(&group);
            group.mark_unreachable(&first);
            (first, picked(&group))
        };
        let orders: std::collections::BTreeSet<_> = (0..300).map(first_two).collect();
        assert!(orders.len() == 6 && orders.iter().all(|(first, second)| first != second), "{orders:?}");
    }
}
