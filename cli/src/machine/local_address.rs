//! Determines which entry of the machine list is this machine, and which address its servers listen on.
//!
//! A machine that is listed by name listens on all addresses, because its name may resolve late, to its
//! previous address, or (on the machine itself) to loopback.

use crate::args::Host;
use crate::output::{self, Ended};
use capstan_proto::env::{Clock, RealClock};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, ToSocketAddrs};
use std::time::Duration;

/// How long to wait for a name in the list to resolve to this machine.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The host name and address lookups needed to find this host in the machine list of `capstan machine`.
struct LocalHost<'a> {
    /// This machine's host name, in lower case.
    hostname: String,
    /// The wildcard address to listen on: `::` or `0.0.0.0`.
    wildcard: IpAddr,
    resolve: &'a dyn Fn(&str) -> Vec<IpAddr>,
    is_local: &'a dyn Fn(IpAddr) -> bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum FindError {
    #[error("this machine is not in the list: its host name or one of its own addresses must be")]
    NotListed,
    #[error("several addresses of the list are this machine's: say which it is with --bind")]
    Several,
}

/// Returns this machine's entry and the address to listen on. If no entry matches and the list has names,
/// retries for up to `RESOLVE_TIMEOUT`.
pub(super) fn wait(machines: &[Host], bind: Option<&Host>) -> Result<(Host, IpAddr), Ended> {
    let here = LocalHost {
        hostname: rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase(),
        wildcard: wildcard(),
        resolve: &|name| (name, 0).to_socket_addrs().into_iter().flatten().map(|at| at.ip()).collect(),
        is_local: &is_local,
    };
    let has_names = machines.iter().any(|host| matches!(host, Host::Name(_)));
    let found = here.find(machines, bind);
    if found != Err(FindError::NotListed) || !has_names {
        return found.map_err(Ended::usage);
    }
    output::line(format!("waiting for a name of the list to resolve to this machine ({})", here.hostname));
    let timer =
        tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(Ended::refused)?;
    let begin = RealClock.boot();
    while RealClock.boot().since(begin) < RESOLVE_TIMEOUT {
        timer.block_on(async { tokio::time::sleep(POLL_INTERVAL).await });
        match here.find(machines, bind) {
            Err(FindError::NotListed) => {}
            found => return found.map_err(Ended::usage),
        }
    }
    Err(Ended::usage(format!("{}. Or name its entry with --bind", FindError::NotListed)))
}

/// Returns whether `ip` is an address of this host.
pub(super) fn is_local(ip: IpAddr) -> bool {
    TcpListener::bind((ip, 0)).is_ok()
}

/// Returns `::` if dual-stack sockets are available, otherwise `0.0.0.0`.
fn wildcard() -> IpAddr {
    let socket = TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0));
    match socket.is_ok_and(|socket| rustix::net::sockopt::ipv6_v6only(&socket) == Ok(false)) {
        true => Ipv6Addr::UNSPECIFIED.into(),
        false => Ipv4Addr::UNSPECIFIED.into(),
    }
}

impl LocalHost<'_> {
    fn find(&self, machines: &[Host], bind: Option<&Host>) -> Result<(Host, IpAddr), FindError> {
        let own = self.entry(machines, bind)?;
        let listen = match (bind, own) {
            (Some(Host::Ip(ip)), _) | (_, Host::Ip(ip)) => *ip,
            (_, Host::Name(_)) => self.shared_loopback(machines, own).unwrap_or(self.wildcard),
        };
        Ok((own.clone(), listen))
    }

    fn entry<'a>(&self, machines: &'a [Host], bind: Option<&Host>) -> Result<&'a Host, FindError> {
        if let Some(own) = machines.iter().find(|host| Some(*host) == bind) {
            return Ok(own);
        }
        let only = |fits: &dyn Fn(&Host) -> bool| {
            let found: Vec<&'a Host> = machines.iter().filter(|host| fits(host)).collect();
            match found[..] {
                [own] => Ok(own),
                [] => Err(FindError::NotListed),
                _ => Err(FindError::Several),
            }
        };
        let by_hostname = || only(&|host| self.is_hostname(host));
        let by_address =
            |fits: &dyn Fn(IpAddr) -> bool| only(&|host| self.addresses(host).into_iter().any(fits));
        match bind.filter(|bind| !bind.is_wildcard()).map(|bind| self.addresses(bind)) {
            Some(bound) => {
                by_address(&|ip| bound.contains(&ip)).or_else(|why| by_hostname().map_err(|_| why))
            }
            // Try the host name first: after a restart, another machine's name may still resolve to this
            // machine's new address.
            None => by_hostname().or_else(|_| by_address(self.is_local)),
        }
    }

    /// Returns whether `host` matches this machine's host name. `db-0` matches `db-0.db`, and vice versa.
    fn is_hostname(&self, host: &Host) -> bool {
        let Host::Name(name) = host else { return false };
        let (name, own) = (format!("{name}."), format!("{}.", self.hostname));
        name.starts_with(&own) || own.starts_with(&name)
    }

    fn addresses(&self, host: &Host) -> Vec<IpAddr> {
        match host {
            Host::Ip(ip) => vec![*ip],
            Host::Name(name) => (self.resolve)(name),
        }
    }

    /// Returns this machine's loopback address if all machines resolve to loopback. They then share a host,
    /// and cannot all bind the wildcard address.
    fn shared_loopback(&self, machines: &[Host], own: &Host) -> Option<IpAddr> {
        let loopback = |host: &Host| self.addresses(host).first().copied().filter(IpAddr::is_loopback);
        loopback(own).filter(|_| machines.iter().all(|host| loopback(host).is_some()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On the host `db-0` with the addresses 10.0.0.1 and 10.1.0.1.
    fn find(list: &str, bind: &str) -> Result<String, FindError> {
        let known = [
            ("a", "10.0.0.1"),
            ("b", "10.0.0.2"),
            ("self", "127.0.1.1"),
            ("l2", "127.0.0.2"),
            ("l3", "127.0.0.3"),
        ];
        let here = LocalHost {
            hostname: "db-0".to_owned(),
            wildcard: Ipv6Addr::UNSPECIFIED.into(),
            resolve: &|name| {
                known.iter().filter(|it| it.0 == name).filter_map(|it| it.1.parse().ok()).collect()
            },
            is_local: &|ip| ip.is_loopback() || ["10.0.0.1", "10.1.0.1"].contains(&ip.to_string().as_str()),
        };
        let machines: Vec<Host> = list.split(',').map(|host| host.parse().expect("a host")).collect();
        here.find(&machines, bind.parse::<Host>().ok().as_ref())
            .map(|(own, listen)| format!("{own} on {listen}"))
    }

    #[test]
    fn a_machine_finds_itself_by_bind_then_by_its_host_name_then_by_its_address() {
        for (list, bind, found) in [
            ("10.0.0.1,10.0.0.2,10.0.0.3", "", "10.0.0.1 on 10.0.0.1"),
            ("10.0.0.1,10.0.0.2,10.0.0.3", "0.0.0.0", "10.0.0.1 on 0.0.0.0"),
            ("a,b,c", "", "a on ::"),
            ("a,b,c", "c", "c on ::"),
            ("a,b,c", "10.0.0.1", "a on 10.0.0.1"),
            ("db-0.db,db-01.db,a", "", "db-0.db on ::"),
            ("db-0.db,db-1.db,db-2.db", "10.1.0.1", "db-0.db on 10.1.0.1"),
            ("self,b,c", "", "self on ::"),
            ("self,l2,l3", "l2", "l2 on 127.0.0.2"),
        ] {
            assert_eq!(find(list, bind).as_deref(), Ok(found), "{list} with --bind {bind}");
        }
    }

    #[test]
    fn a_machine_that_is_in_the_list_twice_or_not_at_all_does_not_guess() {
        assert_eq!(find("127.0.0.1,127.0.0.2,127.0.0.3", ""), Err(FindError::Several));
        assert_eq!(find("10.0.0.2,10.0.0.3,10.0.0.4", ""), Err(FindError::NotListed));
        assert_eq!(find("10.0.0.1,10.0.0.2,10.0.0.3", "10.1.0.1"), Err(FindError::NotListed));
        assert_eq!(find("b,c,d", ""), Err(FindError::NotListed));
    }
}
