//! Keeps one replication link to every primary of the source, through failovers and resharding.

use super::Shared;
use super::link::{self, LinkError};
use crate::client::Client;
use crate::{Error, now};
use capstan_proto::env::BootInstant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A task that ends when this is dropped.
pub(super) struct Task<T>(pub(super) JoinHandle<T>);

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Keeps a replication link to every primary of the source. Returns when one refuses replication or fails
/// permanently, or has been unavailable for the timeout.
pub(super) async fn run(shared: Arc<Shared>, mut source: Client) -> LinkError {
    let mut links: BTreeMap<String, Task<Result<!, LinkError>>> = BTreeMap::new();
    let mut failing: BTreeMap<String, BootInstant> = BTreeMap::new();
    loop {
        let primaries = source.layout.primaries.clone();
        let is_over = |address: &String, task: &Task<_>| task.0.is_finished() || !primaries.contains(address);
        for (address, mut task) in
            Vec::from_iter(links.extract_if(.., |address, task| is_over(address, task)))
        {
            task.0.abort();
            let outcome = (&mut task.0).await;
            if shared.backlog.lock().linked.remove(&address).is_some() {
                failing.remove(&address);
            }
            match outcome {
                Ok(Err(LinkError::Failed(Error::Unavailable(why)))) => {
                    let since = *failing.entry(address).or_insert_with(|| {
                        shared.notice(format!("{why}; trying again"));
                        now()
                    });
                    if now().since(since) > shared.options.source.timeout {
                        return Error::Unavailable(why).into();
                    }
                }
                Ok(Err(ended)) => return ended,
                Err(error) if error.is_cancelled() => {
                    shared.notice(format!("the source {address} is no longer a primary"))
                }
                Err(error) => {
                    return Error::Refused(format!("the link to {address} has failed: {error}")).into();
                }
            }
        }
        failing.retain(|address, _| primaries.contains(address));
        for address in &primaries {
            links.entry(address.clone()).or_insert_with(|| {
                let (shared, address, route) = (shared.clone(), address.clone(), source.route(address));
                Task(tokio::spawn(async move { link::run(&shared, &address, &route).await }))
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Err(error @ Error::Refused(_)) = source.refresh().await {
            return error.into();
        }
    }
}
