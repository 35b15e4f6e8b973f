//! Waits while the target builds the copied indexes, to learn whether they fit into its memory.

use crate::client::Client;
use crate::import::copier::Copier;
use crate::import::memory::ADVICE;
use crate::resp::Reply;
use crate::search::{any_primary, info, value_of};
use crate::{Error, Result, now};
use std::time::Duration;

const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An index that the target is still building.
#[derive(PartialEq)]
struct Build {
    name: String,
    /// The figures of FT.INFO that change while the build advances.
    progress: [Option<Reply>; 2],
}

/// Returns the indexes among `names` that are still being built.
async fn builds(client: &mut Client, names: &[Vec<u8>]) -> Result<Vec<Build>> {
    let (node, mut builds) = (any_primary(client), Vec::new());
    for name in names {
        match info(client, &node, name).await {
            Ok(Some(info)) if value_of(&info, "indexing") == Some(&Reply::Integer(1)) => {
                let progress = ["percent_indexed", "num_docs"].map(|field| value_of(&info, field).cloned());
                builds.push(Build { name: name.escape_ascii().to_string(), progress });
            }
            // The attempt to copy the index has already warned of a refusal.
            Ok(_) | Err(Error::Refused(_)) => {}
            Err(error @ Error::Unavailable(_)) => return Err(error),
        }
    }
    Ok(builds)
}

impl Copier {
    /// Waits until a target with a `maxmemory` has indexed its existing keys, because only then is the size of
    /// the indexes known. Fails if they do not fit.
    pub(in crate::import) async fn await_indexes(&mut self) -> Result<()> {
        if self.indexes.names.is_empty() || !self.check_memory().await?.is_some_and(|it| it.has_limit()) {
            return Ok(());
        }
        let (mut before, mut advanced_at) = (Vec::new(), now());
        loop {
            let names = &self.indexes.names;
            let unfinished = self.target.client.retry(async |target| builds(target, names).await).await?;
            if let Some(sample) = self.check_memory().await? {
                sample.check_limits()?;
            }
            let Some(Build { name, .. }) = unfinished.first() else { return Ok(()) };
            if unfinished != before {
                (before, advanced_at) = (unfinished, now());
            } else if now().since(advanced_at) > self.shared.options.target.timeout {
                return Err(Error::Refused(format!(
                    "the target has stopped building the search index {name}. {ADVICE}"
                )));
            }
            tokio::time::sleep(BUILD_POLL_INTERVAL).await;
        }
    }
}
