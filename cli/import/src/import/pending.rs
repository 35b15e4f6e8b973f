//! Finds the streams that have pending entries, so that a cutover copies them again.
//!
//! XREADGROUP with an old ID raises the delivery counts of pending entries, and neither Redis nor Valkey
//! replicates that.

use super::copier::Copier;
use crate::Result;
use crate::client::Request;
use crate::resp::{self, Reply};
use crate::selection::Key;
use crate::values::Fetcher;
use crate::walk::Walk;
use std::collections::HashSet;

/// Maximum number of stream keys that a cutover copies again while the source's writers are paused.
const IN_PAUSE_KEYS_MAX: usize = 256;
/// Maximum total bytes of the stream keys that a cutover copies again while the source's writers are paused.
const IN_PAUSE_BYTES_MAX: usize = 512 << 10;

/// Returns whether a reply to XINFO GROUPS shows pending entries. An error reply is inconclusive, so it
/// counts too.
fn may_have_pending(reply: &Reply) -> bool {
    let is_pending = |[name, count]: &[Reply; 2]| name.bytes() == b"pending" && *count != Reply::Integer(0);
    matches!(reply, Reply::Error(_))
        || reply.items().iter().any(|group| group.items().as_chunks::<2>().0.iter().any(is_pending))
}

impl Copier {
    /// Returns all imported streams with pending entries, and the subset of the smallest ones that can be
    /// copied within a pause.
    ///
    /// It searches the target, which has the same pending entries as the source and no clients yet.
    pub(super) async fn find_pending_streams(&mut self) -> Result<(Vec<Key>, Vec<Key>)> {
        let selection = self.shared.options.selection.clone();
        let mut fetcher = Fetcher::new(&mut self.target.client).await?;
        let (mut walk, mut found) = (Walk::of_type(selection.reversed(), "stream"), HashSet::new());
        let mut sized = Vec::new();
        while let Some(mut keys) = self.next_at_target(&mut walk).await? {
            keys.retain(|key| self.target.owns(key));
            let requests = keys.iter().map(|key| {
                let command = resp::encode::<&[u8]>(&[b"XINFO", b"GROUPS", &key.name]);
                Request::new(selection.target_db(key.db), &key.name, command)
            });
            let mut replies = self.target.client.run(requests.collect()).await?.into_iter();
            keys.retain(|key| {
                replies.next().is_some_and(|it| may_have_pending(&it)) && found.insert(key.clone())
            });
            let names = Vec::from_iter(keys.iter().map(|key| (selection.target_db(key.db), &*key.name)));
            let sizes = fetcher.measure(&mut self.target.client, &names).await?;
            sized.extend(sizes.into_iter().flatten().zip(keys));
        }
        sized.sort_unstable();
        let mut total = 0_usize;
        let small = sized.into_iter().take(IN_PAUSE_KEYS_MAX).take_while(|(bytes, _)| {
            total = total.saturating_add(*bytes);
            total <= IN_PAUSE_BYTES_MAX
        });
        Ok((found.into_iter().collect(), small.map(|(_, key)| key).collect()))
    }
}
