//! The network of servers on loopback. Each server announces a port of this proxy, which holds back or delays bytes.
//!
//! All connections come from 127.0.0.1, so the sender is found by which of our servers owns the other end of the socket.

use super::site::process_tree;
use capstan_testkit::proxy::sockets::{inode, is_open_in};
use std::collections::HashSet;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OnceCell;
use tokio::time::sleep;

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The state of the network. Hosts are numbers.
#[derive(Debug, Default)]
pub(super) struct Rules {
    /// Nothing passes from the first host to the second.
    pub(super) cuts: HashSet<(usize, usize)>,
    /// All that this host sends waits so long.
    pub(super) delay: Option<(usize, Duration)>,
    /// The first process of each running host.
    pub(super) processes: Vec<(usize, u32)>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Proxy(Arc<Mutex<Rules>>);

/// One connection to a host.
struct Flow {
    proxy: Proxy,
    host: usize,
    /// The caller's port, and the proxy's.
    ports: (u16, u16),
    /// The calling host; none for a client. It is looked up when a rule first needs it.
    caller: OnceCell<Option<usize>>,
}

#[derive(Clone, Copy)]
enum Direction {
    ToHost,
    FromHost,
}

impl Proxy {
    pub(super) fn rules(&self) -> MutexGuard<'_, Rules> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forwards a port to the one on which a host listens, as long as the runtime lives.
    pub(super) async fn forward(&self, host: usize, port: u16, listens: u16) -> io::Result<()> {
        let (listener, proxy) = (TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?, self.clone());
        // Without this lookup, no partition would take effect.
        inode((port, 0))?;
        tokio::spawn(async move {
            loop {
                let Ok((stream, from)) = listener.accept().await else {
                    sleep(LOOK_EVERY).await;
                    continue;
                };
                let flow =
                    Flow { proxy: proxy.clone(), host, ports: (from.port(), port), caller: OnceCell::new() };
                tokio::spawn(flow.serve(stream, listens));
            }
        });
        Ok(())
    }
}

impl Flow {
    async fn serve(self, caller: TcpStream, listens: u16) -> io::Result<()> {
        self.pass(Direction::ToHost).await;
        let host = TcpStream::connect((Ipv4Addr::LOCALHOST, listens)).await?;
        caller.set_nodelay(true).and(host.set_nodelay(true))?;
        let ((from_caller, to_caller), (from_host, to_host)) = (caller.into_split(), host.into_split());
        tokio::join!(
            self.pump(from_caller, to_host, Direction::ToHost),
            self.pump(from_host, to_caller, Direction::FromHost)
        );
        Ok(())
    }

    /// Copies bytes. The end of the stream obeys the rules too; dropping `to` passes it on.
    async fn pump(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, direction: Direction) {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let length = from.read(&mut buffer).await.unwrap_or(0);
            self.pass(direction).await;
            if length == 0 || to.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }

    /// Waits until the rules let bytes through.
    async fn pass(&self, direction: Direction) {
        let processes = {
            let rules = self.proxy.rules();
            if rules.cuts.is_empty() && rules.delay.is_none() {
                return;
            }
            rules.processes.clone()
        };
        let ports = self.ports;
        let look_up =
            async || tokio::task::spawn_blocking(move || owner(ports, &processes)).await.ok().flatten();
        let caller = *self.caller.get_or_init(look_up).await;
        let (from, to) = match direction {
            Direction::ToHost => (caller, Some(self.host)),
            Direction::FromHost => (Some(self.host), caller),
        };
        let delay = self.proxy.rules().delay;
        if let Some((_, delay)) = delay.filter(|(host, _)| Some(*host) == from) {
            sleep(delay).await;
        }
        while from.zip(to).is_some_and(|pair| self.proxy.rules().cuts.contains(&pair)) {
            sleep(LOOK_EVERY).await;
        }
    }
}

/// The host that has the socket with this local and this remote port.
fn owner(ports: (u16, u16), processes: &[(usize, u32)]) -> Option<usize> {
    let socket = inode(ports).ok()?;
    let has_it = |pid: u32| is_open_in(pid, socket);
    processes.iter().find(|(_, pid)| process_tree(*pid).into_iter().any(has_it)).map(|(host, _)| *host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_of_a_connection_is_found_by_its_ports() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ports = (stream.local_addr().unwrap().port(), stream.peer_addr().unwrap().port());
        assert_eq!(owner(ports, &[(7, std::process::id())]), Some(7));
        assert_eq!(owner(ports, &[]), None);
    }
}
