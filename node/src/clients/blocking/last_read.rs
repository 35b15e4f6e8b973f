//! Blocked reads of a registered type, such as TS.READ.
//!
//! They wait as stream readers do. But when a wait ends without a reply, at its timeout, by CLIENT UNBLOCK or because
//! the key was removed, the client gets what the value has by then. This last read can leave the worker threads,
//! so it also produces the replies that are too large to write within another client's command.

use super::readers::{KeyPoller, KeyState, RETRY_DELAY, Reader};
use super::{Blocking, Recipient, ServeFn};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use std::sync::Arc;
use std::time::Duration;

/// How long the last read waits for its lane, a lease or the end of a pause. The client then gets the reply for a
/// missing key. It loses nothing by that, because a read consumes nothing.
const LAST_READ_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns whether the reply from a key is too large to write on a worker thread.
pub type IsLargeFn = Box<dyn Fn(&mut Data<'_>, Key<'_>) -> bool + Send + Sync>;

/// How a wait that has ended without a reply is answered.
#[allow(missing_debug_implementations)]
pub struct LastRead {
    /// Writes the reply from whatever the key holds.
    pub read: ServeFn,
    pub is_large: IsLargeFn,
    /// The reply for a missing key.
    pub empty_reply: Vec<u8>,
}

impl LastRead {
    fn reply(
        &self,
        poller: &KeyPoller,
        data: &mut Data<'_>,
        key: Key<'_>,
        state: KeyState,
    ) -> Result<Option<Vec<u8>>, Error> {
        if let KeyState::Migrated(Some(redirection)) = state {
            return Err(redirection);
        }
        let mut out = Reply::over(Vec::new(), poller.resp());
        (self.read)(data, &mut out, key)?;
        Ok(Some(out.into_bytes()))
    }
}

/// Blocks a client on `key`, whose lane must be locked. If the attempt of `reader` succeeds without writing anything,
/// it leaves the reply to `last`. Must not be called inside a transaction.
pub fn wait(
    engine: &Arc<Engine>,
    blocking: &Arc<Blocking>,
    client: Recipient,
    data: &mut Data<'_>,
    key: Key<'_>,
    reader: Reader,
    last: LastRead,
) -> DeferredReply {
    let (poller, waited) = super::readers::begin(engine, blocking, client, data, [key].into_iter(), reader);
    let (engine, was_strict) = (Arc::clone(engine), engine.log.in_sync().is_strict());
    DeferredReply::new(OnDisconnect::Cancel, async move {
        let answer = waited.await;
        if !answer.reply.as_ref().is_ok_and(|reply| reply.as_ref().is_none_or(Vec::is_empty)) {
            return answer;
        }
        let last = Arc::new(last);
        read_when_possible(&engine, &poller, &last).await.unwrap_or_else(|| {
            let conditions = Answer::without_data(Ok(None)).conditions_on(&engine, was_strict);
            Answer { reply: Ok(Some(last.empty_reply.clone())), conditions }
        })
    })
}

/// Returns `None` if the key could not be read within [`LAST_READ_WAIT_MAX`].
async fn read_when_possible(
    engine: &Arc<Engine>,
    poller: &Arc<KeyPoller>,
    last: &Arc<LastRead>,
) -> Option<Answer> {
    let (began, key) = (engine.now(), poller.keys().next()?);
    let lane_index = engine.lanes.of(key.slot);
    while engine.now().since(began) < LAST_READ_WAIT_MAX {
        let read_if_small = |data: &mut Data<'_>, state| {
            (!(last.is_large)(data, key)).then(|| last.reply(poller, data, key, state))
        };
        let attempt =
            engine.lanes.enter(lane_index).ok().and_then(|lane| poller.with_key(lane, key, read_if_small));
        let answer = match attempt {
            None => None,
            Some((Some(reply), conditions)) => Some(Answer { reply, conditions }),
            Some((None, _)) => {
                let (engine, poller, last) = (Arc::clone(engine), Arc::clone(poller), Arc::clone(last));
                Offload::of(&engine.env).run(move || read_large(&engine, &poller, &last)).await?
            }
        };
        if answer.is_some() {
            return answer;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    None
}

/// Reads with the lane locked as for a long command. Blocking.
fn read_large(engine: &Engine, poller: &KeyPoller, last: &LastRead) -> Option<Answer> {
    let key = poller.keys().next()?;
    let lane = engine.lanes.lock_long(engine.lanes.of(key.slot));
    let (reply, conditions) =
        poller.with_key(lane, key, |data, state| last.reply(poller, data, key, state))?;
    Some(Answer { reply, conditions })
}
