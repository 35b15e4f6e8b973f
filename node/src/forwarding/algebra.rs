//! Runs a read of keys in several slots, such as SINTER or PFCOUNT, on copies of those keys.
//!
//! The command's usual function runs in a keyspace of its own, so there is no second implementation. Each copy is
//! from another instant, like the values of a split MGET.

use super::encoded;
use crate::commands::framework::invoke::call::Within;
use crate::commands::framework::session::Session;
use crate::commands::{Ctx, Spec, table};
use crate::core::NodeCore;
use crate::gateway::frames;
use bytes::Bytes;
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::key::{Key, KeyAt};
use capstan_node_resp::{Error, Resp};
use capstan_node_store::rdb::decode::TargetKey;
use capstan_node_store::rdb::payload;
use capstan_node_store::{Data, Lanes, Locked};
use capstan_proto::slot::Slot;

/// Maximum memory of the keys that one command may copy.
const COPY_BYTES_MAX: u32 = 16 << 20;

/// Returns the bytes that the copies will take, given the replies to MEMORY USAGE for each key.
pub(crate) fn copy_bytes(usages: &[Bytes]) -> Result<u32, Error> {
    check_replies(usages)?;
    let bytes = usages.iter().filter_map(|usage| u64::try_from(frames::number(usage)?).ok()).sum::<u64>();
    u32::try_from(bytes).ok().filter(|bytes| *bytes <= COPY_BYTES_MAX).ok_or_else(|| {
        Error::err(format!(
            "keys in different slots are combined only up to {} MiB: give them one hash tag, or use a pinned database \
             by adding /1 to the URL",
            COPY_BYTES_MAX >> 20
        ))
    })
}

fn check_replies(replies: &[Bytes]) -> Result<(), Error> {
    replies
        .iter()
        .find_map(|reply| frames::error_text(reply))
        .map_or(Ok(()), |text| Err(Error::Custom(text.into())))
}

/// Runs the command, given the replies to DUMP for each of its keys. Blocking.
pub(crate) fn run(
    core: &NodeCore,
    spec: &Spec,
    args: &OwnedArgs,
    dumps: &[Bytes],
    resp: Resp,
) -> Result<Bytes, Error> {
    check_replies(dumps)?;
    let lanes = core.gateway.copies.get_or_init(|| Lanes::new(1, 1, core.engine.env.random.u64()));
    let (slot, now, lane) = (Slot::FIRST, core.engine.wall_time(), lanes.lock(0));
    let hasher = lane.hasher().clone();
    let place =
        |key: &KeyAt| KeyAt { arg: key.arg, slot, hash: lanes.hash(args.args().at(key.arg as usize)) };
    let keys = Vec::from_iter(args.key_positions().iter().map(place));
    let args = args.args().with_keys(&keys);
    let copy = |data: &mut Data<'_>, key: Key<'_>, dump: &Bytes| {
        let Some(dump) = frames::string(dump) else { return Ok(()) };
        let entry = payload::read(dump, TargetKey { db: 0, key: key.bytes, hasher: &hasher });
        entry.map(|entry| data.put(key, entry)).map_err(|_| Error::err("the copy of a key cannot be read"))
    };
    let mut outcome = Ok(());
    let reply = encoded(resp, |out| {
        let (session, data) =
            (&mut Session { resp, ..Session::default() }, Data::new(lanes, Locked::One(lane), 0, now));
        let mut ctx =
            Ctx { core, table: table(), session, out, data, now, within: Within::Exec, earlier_batch: 0 };
        outcome = args.keys().zip(dumps).try_for_each(|(key, dump)| copy(&mut ctx.data, key, dump));
        if outcome.is_ok() {
            outcome = spec.run.call(&mut ctx, args);
        }
        ctx.data.lane(slot).empty(slot);
    });
    outcome.map(|()| reply)
}
