//! Sends single admin commands to a server, and parses INFO.

use capstan_testkit::wire::{Value, Wire, encode, info_field};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Reply timeout. FLUSHALL of a few million keys can take seconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection that sends one command at a time.
pub(crate) struct Admin(pub(crate) Wire);

/// A server's replication state, from INFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replication {
    /// Whether the server is a primary.
    pub(crate) primary: bool,
    /// The server's log position, in bytes for Redis and in batches for Capstan.
    pub(crate) offset: u64,
    /// For a replica, whether the link to its primary is up and no full sync is in progress.
    pub(crate) link_up: bool,
}

impl Replication {
    /// Reads the section. The offset of a replica is what it has applied.
    fn parse(info: &str) -> Option<Self> {
        let primary = match info_field(info, "role")? {
            "master" => true,
            "slave" => false,
            _neither => return None,
        };
        let offset = if primary { "master_repl_offset" } else { "slave_repl_offset" };
        // Redis' replica has no offset of its own until it was copied to.
        let offset = info_field(info, offset)?.parse::<i64>().ok()?.max(0).unsigned_abs();
        let says = |name, value: &str| info_field(info, name) == Some(value);
        let link_up = says("master_link_status", "up") && says("master_sync_in_progress", "0");
        Some(Self { primary, offset, link_up })
    }
}

impl Admin {
    /// Connects.
    pub(crate) fn connect(to: SocketAddr) -> io::Result<Self> {
        Self::patient(to, REPLY_TIMEOUT)
    }

    /// Connects, and gives up on a reply after this time: a process that is being killed still accepts.
    pub(crate) fn patient(to: SocketAddr, reply_max: Duration) -> io::Result<Self> {
        Wire::with_timeout(to, reply_max).map(Self)
    }

    /// Asks. An error reply is a reply.
    pub(crate) fn call(&mut self, args: &[&str]) -> io::Result<Value> {
        self.0.call(args)
    }

    /// Asks several things at once; gives the replies in their order.
    pub(crate) fn pipeline<const N: usize>(&mut self, commands: &[[&str; N]]) -> io::Result<Vec<Value>> {
        self.0.send(&Vec::from_iter(commands.iter().flat_map(|command| encode(command))))?;
        commands.iter().map(|_| self.0.value()).collect()
    }

    /// Asks for a text.
    pub(crate) fn text(&mut self, args: &[&str]) -> io::Result<String> {
        let reply = self.call(args)?;
        let text = if reply.error().is_none() { reply.text() } else { None };
        text.ok_or_else(|| io::Error::other(format!("{args:?} gave {reply:?}")))
    }

    /// Asks for something that is answered by OK.
    pub(crate) fn ok(&mut self, args: &[&str]) -> io::Result<()> {
        let reply = self.call(args)?;
        if reply.is_ok() { Ok(()) } else { Err(io::Error::other(format!("{args:?} gave {reply:?}"))) }
    }

    /// How many keys there are.
    pub(crate) fn keys(&mut self) -> io::Result<u64> {
        let reply = self.call(&["DBSIZE"])?;
        let count = reply.integer().and_then(|n| u64::try_from(n).ok());
        count.ok_or_else(|| io::Error::other(format!("DBSIZE gave {reply:?}")))
    }

    /// The process that answers.
    pub(crate) fn pid(&mut self) -> io::Result<u32> {
        let info = self.text(&["INFO", "server"])?;
        let pid = info_field(&info, "process_id").and_then(|pid| pid.parse().ok());
        pid.ok_or_else(|| io::Error::other("INFO names no process_id"))
    }

    /// How replication stands.
    pub(crate) fn replication(&mut self) -> io::Result<Replication> {
        let info = self.text(&["INFO", "replication"])?;
        let bad = || io::Error::other(format!("INFO replication says {info:?}"));
        Replication::parse(&info).ok_or_else(bad)
    }

    /// How many whole copies it has given to replicas.
    pub(crate) fn copies(&mut self) -> io::Result<u64> {
        let info = self.text(&["INFO", "stats"])?;
        let count = info_field(&info, "sync_full").and_then(|count| count.parse().ok());
        count.ok_or_else(|| io::Error::other("INFO names no sync_full"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_offset_is_what_it_has_applied() {
        let primary = "role:master\r\nconnected_slaves:1\r\nmaster_repl_offset:42\r\n";
        let is = Replication::parse(primary).unwrap();
        assert_eq!(is, Replication { primary: true, offset: 42, link_up: false });
        let replica = "role:slave\r\nmaster_link_status:up\r\nmaster_sync_in_progress:0\r\n\
                       slave_read_repl_offset:50\r\nslave_repl_offset:41\r\nmaster_repl_offset:41\r\n";
        let is = Replication::parse(replica).unwrap();
        assert_eq!(is, Replication { primary: false, offset: 41, link_up: true });
        let copying = replica.replace("in_progress:0", "in_progress:1");
        assert!(!Replication::parse(&copying).unwrap().link_up);
        let none_yet = replica.replace("slave_repl_offset:41", "slave_repl_offset:-1");
        assert_eq!(Replication::parse(&none_yet).unwrap().offset, 0);
        assert_eq!(Replication::parse("role:sentinel"), None);
    }
}
