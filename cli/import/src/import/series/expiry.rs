//! Copies the expiry times of series without their samples, because clients often renew them with every sample.

use crate::Result;
use crate::import::copier::Copier;
use crate::selection::Key;
use crate::series::{BATCH_KEYS, request};
use crate::values::Expiry;
use std::collections::HashSet;

impl Copier {
    /// Gives `keys` the expiry times that they have at the source. Adds those for which that does not work to `failed`.
    pub(super) async fn copy_expiries(
        &mut self,
        keys: HashSet<Key>,
        failed: &mut HashSet<Key>,
    ) -> Result<()> {
        let (owned, others): (Vec<Key>, Vec<Key>) = keys.into_iter().partition(|key| self.target.owns(key));
        failed.extend(others);
        for keys in owned.chunks(BATCH_KEYS) {
            let (mut present, mut writes) = (Vec::new(), Vec::new());
            for (key, expiry) in keys.iter().zip(self.fetcher.expiries(&mut self.source, keys).await?) {
                let copy = self.key_at_target(key);
                writes.push(match expiry {
                    Expiry::At(ms) => request("PEXPIREAT", &copy, &[ms.to_string().as_bytes()]),
                    Expiry::Never => request("PERSIST", &copy, &[]),
                    Expiry::Gone => {
                        failed.insert(key.clone());
                        continue;
                    }
                });
                present.push(key.clone());
            }
            let at_target = self.at_target(&present);
            let errors = self.send_writes(&writes).await;
            // The key may have expired at the target before its time was renewed.
            let exist = self.target.client.exist(at_target.iter().map(|key| (key.db, &*key.name))).await?;
            for ((key, error), exists) in present.into_iter().zip(errors).zip(exist) {
                if error.is_some() || !exists {
                    failed.insert(key);
                }
            }
        }
        Ok(())
    }
}
