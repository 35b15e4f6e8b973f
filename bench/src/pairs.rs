//! A primary with all slots, and one replica. Redis is set up with CLUSTER MEET and REPLICATE, and Capstan
//! with `capstan dev --replicas 1`.

use crate::admin::Admin;
use crate::servers::{Configuration, Kind, POLL_TIMEOUT, READY_TIMEOUT, Running, Server, serves};
use capstan_testkit::dev;
use capstan_testkit::ports::local;
use capstan_testkit::wait::try_until;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for a replica to catch up with its primary.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a replica to take over from its primary.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(60);

/// A primary and its replica.
pub(crate) struct Pair {
    /// The primary, which serves all slots.
    pub(crate) primary: Server,
    pub(crate) replica: Server,
    /// `capstan dev`, which restarts a killed node, or else the primary and the replica of Redis.
    running: Vec<Running>,
    /// Capstan's command line, or `None` for Redis.
    cli: Option<capstan_testkit::admin::Admin>,
}

impl Pair {
    /// Starts one and waits until the replica follows.
    pub(crate) fn start(kind: &Kind) -> io::Result<Self> {
        let (mut running, second, cli) = match kind {
            Kind::CapstanEmulated { .. } => {
                return Err(io::Error::other("a node alone has no replica: leave --emulated away"));
            }
            Kind::CapstanCluster { binary, meta } => {
                let started = kind.launch(|port, dir| kind.command(port, dir, 1))?;
                let port = started.server.address.port();
                let cli = dev::admin(binary.clone(), port, *meta, &started.process.dir().join("dev"));
                (vec![started], local(port + 1), Some(cli))
            }
            Kind::Redis { .. } => {
                let running = kind.start_redis_cluster(2, 1)?;
                let second = running[1].server.address;
                (running, second, None)
            }
        };
        let first = running[0].server.clone();
        let first_leads =
            running[0].process.await_ready(READY_TIMEOUT, || standing([first.address, second]))?;
        let second = kind.server_at(second, &running[running.len() - 1].server.command)?;
        let (primary, replica) = if first_leads { (first, second) } else { (second, first) };
        primary.admin()?.ok(&["FLUSHALL"])?;
        let pair = Self { primary, replica, running, cli };
        pair.level()?;
        Ok(pair)
    }

    /// Changes a setting of Capstan's cluster.
    pub(crate) fn set(&self, name: &str, value: &str) -> io::Result<()> {
        let Some(cli) = &self.cli else {
            return Err(io::Error::other(format!("{} has no setting {name}", self.primary.name)));
        };
        cli.try_run(&["settings", "set", name, value]).map(drop)
    }

    /// Waits until the replica has applied everything that the primary has now.
    pub(crate) fn level(&self) -> io::Result<()> {
        let mut replica = self.replica.admin()?;
        let wanted = self.primary.admin()?.replication()?.offset;
        try_until(CATCH_UP_TIMEOUT, "the replica is not level", || {
            let is = replica.replication()?;
            match !is.primary && is.link_up && is.offset >= wanted {
                true => Ok(()),
                false => Err(io::Error::other(format!("{is:?}, and its primary is at {wanted}"))),
            }
        })
    }

    /// Waits until the replica of a killed primary has taken in all it could get and serves in its place.
    pub(crate) fn take_over(&self) -> io::Result<()> {
        if self.cli.is_none() {
            // Redis' replica alone has no majority: it is told to, once it saw the end of the stream.
            let mut replica = self.replica.admin()?;
            try_until(
                TAKE_OVER_TIMEOUT,
                "the replica does not see that its primary is gone",
                || match replica.replication()?.link_up {
                    false => Ok(()),
                    true => Err(io::Error::other("its link is up")),
                },
            )?;
            replica.ok(&["CLUSTER", "FAILOVER", "TAKEOVER"])?;
        }
        try_until(TAKE_OVER_TIMEOUT, "the replica does not take over", || {
            let mut replica = Admin::patient(self.replica.address, POLL_TIMEOUT)?;
            match replica.replication()?.primary {
                true => serves(&mut replica),
                false => Err(io::Error::other("it is still a replica")),
            }
        })
    }

    /// kill -9 of the replica; it comes back empty, and has to be copied to.
    pub(crate) fn kill_replica(&mut self) -> io::Result<()> {
        self.replica.kill()?;
        if let [_, replica] = &mut self.running[..] {
            // What the last copy left on the disk would let it go on from there.
            let _ = std::fs::remove_file(replica.process.dir().join("dump.rdb"));
            replica.process.start_again()?;
        }
        Ok(())
    }

    /// Looks once whether the replica that was killed is back and holds at least so many keys.
    pub(crate) fn look_if_whole(&mut self, keys: u64) -> io::Result<bool> {
        let mut admin = Admin::patient(self.replica.address, POLL_TIMEOUT)?;
        let pid = admin.pid()?;
        let whole = pid != self.replica.pid && admin.replication()?.link_up && admin.keys()? >= keys;
        if whole {
            self.replica.pid = pid;
        }
        Ok(whole)
    }

    /// Of both.
    pub(crate) fn configurations(&self) -> io::Result<[Configuration; 2]> {
        Ok([self.primary.configuration()?, self.replica.configuration()?])
    }
}

/// Whether the first one leads, once one does and the other follows.
fn standing(addresses: [SocketAddr; 2]) -> io::Result<bool> {
    let [mut first, mut second] =
        [Admin::patient(addresses[0], POLL_TIMEOUT)?, Admin::patient(addresses[1], POLL_TIMEOUT)?];
    let is = [first.replication()?, second.replication()?];
    let (follower, leader) = match [is[0].primary, is[1].primary] {
        [true, false] => (&is[1], &mut first),
        [false, true] => (&is[0], &mut second),
        [true, true] | [false, false] => return Err(io::Error::other(format!("{is:?}"))),
    };
    if !follower.link_up {
        return Err(io::Error::other(format!("{is:?}")));
    }
    serves(leader)?;
    Ok(is[0].primary)
}
