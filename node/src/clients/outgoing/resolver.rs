//! Resolves the host name that MIGRATE is given.
//!
//! A lookup cannot be cancelled, and blocks one of the threads that the node also needs for its own work. So
//! only a few run at once, and each holds its permit until it finishes, even if its command has timed out.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use tokio::sync::Semaphore;

const CONCURRENT_LOOKUPS_MAX: usize = 8;

/// Limits the number of concurrent lookups.
pub(super) struct Resolver(Arc<Semaphore>);

impl Default for Resolver {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(CONCURRENT_LOOKUPS_MAX)))
    }
}

impl Resolver {
    /// Resolves `host`. A numeric address is returned at once; a name waits its turn among the limited number
    /// of concurrent lookups.
    pub(super) async fn addresses(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let name = (host.to_owned(), port);
        self.with_permit(move || name.to_socket_addrs().map(Iterator::collect)).await?
    }

    async fn with_permit<T: Send + 'static>(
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
    async fn hanging_lookups_occupy_a_bounded_number_of_threads() {
        let (names, mut hanging) = (Resolver::default(), Vec::new());
        for _ in 0..3 * CONCURRENT_LOOKUPS_MAX {
            let (answer, asked) = std::sync::mpsc::channel::<()>();
            assert!(
                tokio::time::timeout(Duration::ZERO, names.with_permit(move || asked.recv())).await.is_err()
            );
            hanging.push(answer);
        }
        assert!(names.addresses("::1", 1).await.is_ok());
        assert_eq!(hanging.iter().filter(|answer| answer.send(()).is_ok()).count(), CONCURRENT_LOOKUPS_MAX);
        assert!(names.with_permit(|| ()).await.is_ok(), "their places are free again");
    }
}
