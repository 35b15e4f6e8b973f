//! Parses and evaluates the filters of CLIENT KILL and CLIENT LIST. Performs no I/O.

use crate::clients::Client;
use crate::commands::Args;
use capstan_node_resp::Error;
use capstan_proto::env::BootInstant;
use std::time::Duration;

/// A client matches if it meets every criterion that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    ids: Option<Vec<u64>>,
    from: Option<String>,
    to: Option<String>,
    user: Option<String>,
    kind: Option<ClientType>,
    skip_me: Option<bool>,
    /// `MAXAGE`: younger connections do not match.
    age_min: Duration,
}

/// The `TYPE` of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    Pubsub,
    /// A client of PSYNC. Capstan's own replicas use the peer port.
    Replica,
    /// No client has this type.
    Master,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<Self, Error> {
        match &name.to_ascii_lowercase()[..] {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::Pubsub),
            b"replica" | b"slave" => Ok(Self::Replica),
            b"master" => Ok(Self::Master),
            _ => Err(Error::err(format!("Unknown client type '{}'", String::from_utf8_lossy(name)))),
        }
    }

    fn of(client: &Client) -> Self {
        match (client.has_feed(), client.is_subscriber()) {
            (true, _) => Self::Replica,
            (false, true) => Self::Pubsub,
            (false, false) => Self::Normal,
        }
    }
}

impl Filter {
    /// Builds the filter for the old form `CLIENT KILL ip:port`.
    #[must_use]
    pub(crate) fn from_address(address: &[u8]) -> Self {
        Self { from: Some(String::from_utf8_lossy(address).into()), skip_me: Some(false), ..Self::default() }
    }

    /// Builds the filter for `ID ...`, which matches any of `ids`.
    #[must_use]
    pub(crate) fn of_ids(ids: Vec<u64>) -> Self {
        Self { ids: Some(ids), ..Self::default() }
    }

    /// Builds the filter for `TYPE kind`.
    pub(crate) fn of_type(kind: &[u8]) -> Result<Self, Error> {
        Ok(Self { kind: Some(ClientType::parse(kind)?), ..Self::default() })
    }

    /// Parses the options of `CLIENT KILL`, starting at argument 2.
    pub(crate) fn read(args: Args<'_>, users: &crate::acl::table::Table) -> Result<Self, Error> {
        let mut filter = Self::default();
        let mut at = 2;
        while at < args.len() {
            let value = args.get(at + 1).ok_or(Error::Syntax)?;
            let text = || Some(String::from_utf8_lossy(value).into_owned());
            if args.is(at, "id") {
                let id = capstan_node_resp::numbers::text::parse_int(value).filter(|id| *id > 0);
                let id = id.ok_or_else(|| Error::err("client-id should be greater than 0"))?;
                filter.ids = Some(vec![id.unsigned_abs()]);
            } else if args.is(at, "type") {
                filter.kind = Some(ClientType::parse(value)?);
            } else if args.is(at, "addr") {
                filter.from = text();
            } else if args.is(at, "laddr") {
                filter.to = text();
            } else if args.is(at, "user") {
                if users.get(value).is_none() {
                    return Err(Error::err(format!("No such user '{}'", String::from_utf8_lossy(value))));
                }
                filter.user = text();
            } else if args.is(at, "maxage") {
                filter.age_min = match capstan_node_resp::numbers::text::parse_int(value) {
                    Some(seconds @ 1..) => Duration::from_secs(seconds.unsigned_abs()),
                    Some(_) => return Err(Error::err("maxage should be greater than 0")),
                    None => return Err(Error::err("maxage is not an integer or out of range")),
                };
            } else if args.is(at, "skipme") {
                filter.skip_me = Some(match (args.is(at + 1, "yes"), args.is(at + 1, "no")) {
                    (true, _) => true,
                    (_, true) => false,
                    (false, false) => return Err(Error::Syntax),
                });
            } else {
                return Err(Error::Syntax);
            }
            at += 2;
        }
        Ok(filter)
    }

    /// Returns whether `client` matches. SKIPME is not applied here: see [`Self::spares_caller`].
    #[must_use]
    pub(crate) fn matches(&self, client: &Client, now: BootInstant) -> bool {
        now.since(client.since) >= self.age_min
            && self.kind.is_none_or(|wanted| wanted == ClientType::of(client))
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&client.id))
            && self.from.as_ref().is_none_or(|from| *from == client.shown_address())
            && self.to.as_ref().is_none_or(|to| *to == client.shown_local_address())
            && self.user.as_ref().is_none_or(|user| *user == client.names().user)
    }

    /// Returns whether CLIENT KILL skips the calling client, which is the default (SKIPME YES).
    #[must_use]
    pub(crate) fn spares_caller(&self) -> bool {
        self.skip_me.unwrap_or(true)
    }
}
