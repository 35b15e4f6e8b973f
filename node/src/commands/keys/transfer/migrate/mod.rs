//! MIGRATE: keys go to another server, which restores them, and are removed here.
//!
//! The keys' lanes are held while the keys are read, and again while they are removed: never while the other server is waited
//! for. In between writes to them wait, for the command's own time limit at most, and reads go on ([`crate::store::moving`]).
//! What can come between, and what becomes of it:
//!
//! | | |
//! | --- | --- |
//! | a key is changed all the same (the writer has waited for too long; FLUSHALL, SWAPDB, a pushed element that BLMOVE takes there) | it stays as it is, and the client is told that the target has its old value |
//! | it expires | it is gone here, and there in a moment |
//! | this node's lease ends, or another one leads | nothing is removed: the next primary has the keys, as the target has |
//! | the lease comes back | what was not changed meanwhile, by whomever, is removed; everything else stays |
//! | the target is silent or slow | so long as each step is in time it goes on; else what was acknowledged is removed (but see the next row), the rest stays |
//! | the power goes | what is in a log on disk here is removed only when a Capstan with a log has synced it; if it cannot be asked, all stays |
//! | it has closed the connection that was kept | the part is sent once more over a new one |
//! | it is this very server | it would wait for itself: refused before a key is sent |
//! | the client leaves | everything goes on: others see its outcome |
//! | within EXEC | refused there: nothing waits for another server while lanes are held |

mod journey;
mod part;
#[cfg(test)]
mod tests;

use crate::clients::answer::{IfLeft, Later};
use crate::clients::outgoing::Address;
use crate::commands::{Args, Ctx, Outcome};
use crate::key::Key;
use crate::resp::Error;
use journey::Journey;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The argument that is the key, or empty where several are listed.
const KEY: usize = 3;
/// The first option.
const OPTIONS: usize = 6;
/// So long is a step of the target waited for if the command does not say.
const PATIENCE: Duration = Duration::from_secs(1);
/// And never longer.
const PATIENCE_MAX_MS: u64 = 24 * 60 * 60 * 1000;

/// What a command line asks for.
pub(super) struct Order {
    to: Arc<Address>,
    /// How long each step of the target may take.
    patience: Duration,
    /// The keys stay here, too.
    copy: bool,
    /// They take the place of what the target has.
    replace: bool,
}

/// How many values stand behind a word among the options.
fn values(args: Args<'_>, at: usize) -> usize {
    if args.is(at, "AUTH") {
        1
    } else if args.is(at, "AUTH2") {
        2
    } else {
        0
    }
}

/// The places of the options' words. KEYS is the last: everything behind it is a key.
fn options(args: Args<'_>) -> impl Iterator<Item = usize> {
    let next = move |at: &usize| (!args.is(*at, "KEYS")).then(|| at + 1 + values(args, *at));
    std::iter::successors(Some(OPTIONS), next).take_while(move |at| *at < args.len())
}

/// The key that stands alone.
pub(super) fn single_key(args: Args<'_>) -> Range<usize> {
    if options(args).any(|at| args.is(at, "KEYS")) { 0..0 } else { KEY..KEY + 1 }
}

/// The keys that are listed. None if there is a single one as well, which is an error.
pub(super) fn listed_keys(args: Args<'_>) -> Range<usize> {
    let word = options(args).find(|at| args.is(*at, "KEYS") && args.at(KEY).is_empty());
    word.map_or(0..0, |at| at + 1..args.len())
}

/// The arguments that nobody else may see.
pub(super) fn secrets(args: Args<'_>) -> Vec<usize> {
    options(args).flat_map(|at| at + 1..at + 1 + values(args, at)).collect()
}

impl Order {
    fn read(args: Args<'_>) -> Result<Self, Error> {
        let (mut copy, mut replace) = (false, false);
        let (mut user, mut password) = (None, None);
        for at in options(args) {
            if at + values(args, at) >= args.len() {
                return Err(Error::Syntax);
            } else if args.is(at, "COPY") {
                copy = true;
            } else if args.is(at, "REPLACE") {
                replace = true;
            } else if args.is(at, "AUTH") {
                password = Some(args.at(at + 1));
            } else if args.is(at, "AUTH2") {
                (user, password) = (Some(args.at(at + 1)), Some(args.at(at + 2)));
            } else if !args.is(at, "KEYS") {
                return Err(Error::Syntax);
            } else if !args.at(KEY).is_empty() {
                let text = "When using MIGRATE KEYS option, the key argument must be set to the empty string";
                return Err(Error::err(text));
            }
        }
        let patience = match u64::try_from(args.int(5)?) {
            Err(_) | Ok(0) => PATIENCE,
            Ok(ms) => Duration::from_millis(ms.min(PATIENCE_MAX_MS)),
        };
        let to = Address {
            host: String::from_utf8_lossy(args.at(1)).into_owned(),
            // Nobody listens on port 0: that is told like any other place where nobody does.
            port: std::str::from_utf8(args.at(2)).ok().and_then(|port| port.parse().ok()).unwrap_or(0),
            db: args.int(4)?,
            login: password.map(|password| user.into_iter().chain([password]).map(Into::into).collect()),
        };
        Ok(Self { to: Arc::new(to), patience, copy, replace })
    }
}

/// `MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] [KEYS key ...]`
pub(super) fn migrate(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let order = Order::read(args)?;
    let there: Vec<Key<'_>> = args.keys().filter(|key| ctx.data.read(*key).is_some()).collect();
    if there.is_empty() {
        ctx.out.simple("NOKEY");
        return Ok(());
    }
    let core = ctx.core.me.upgrade().filter(|_| ctx.within.may_wait()).ok_or(Error::NotInMulti)?;
    let mut journey = Journey::begin(core, order, &mut ctx.data, &there);
    let first = journey.next_part(&mut ctx.data);
    ctx.session.later = Some(Later::new(IfLeft::GoesOn, journey.run(first)));
    Ok(())
}
