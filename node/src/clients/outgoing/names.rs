//! Resolves the host name that MIGRATE is given.
//!
//! A lookup cannot be cancelled, and blocks one of the threads that the node also needs for its own work. So
//! only a few run at once, and each holds its permit until it finishes, even if its command has timed out.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use tokio::sync::Semaphore;

const AT_ONCE: usize = 8;

/// Limits the number of concurrent lookups.
pub(super) struct Names(Arc<Semaphore>);

impl Default for Names {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

impl Names {
    /// Resolves `host`. A numeric address needs no lookup, and so no permit.
    pub(super) async fn addresses(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let name = (host.to_owned(), port);
        self.in_turn(move || name.to_socket_addrs().map(Iterator::collect)).await?
    }

    async fn in_turn<T: Send + 'static>(
        &self,
        look_up: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let place = Arc::clone(&self.0).acquire_owned().await.map_err(io::Error::other)?;
        let found = tokio::task::spawn_blocking(move || {
            let _place = place;
            look_up()
        });
        found.await.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn look_ups_that_hang_take_a_few_threads_however_many_commands_give_up() {
        let (names, mut hanging) = (Names::default(), Vec::new());
        for _ in 0..3 * AT_ONCE {
            let (answer, asked) = std::sync::mpsc::channel::<()>();
            assert!(tokio::time::timeout(Duration::ZERO, names.in_turn(move || asked.recv())).await.is_err());
            hanging.push(answer);
        }
        assert!(names.addresses("::1", 1).await.is_ok());
        assert_eq!(hanging.iter().filter(|answer| answer.send(()).is_ok()).count(), AT_ONCE);
        assert!(names.in_turn(|| ()).await.is_ok(), "their places are free again");
    }
}
