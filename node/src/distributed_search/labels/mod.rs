//! Runs a query by labels, such as TS.MRANGE, on every shard that has keys of its database.
//!
//! Each shard turns its selected values into rows ([`scan`]), which travel in [`messages`]. The client's node drops the
//! rows of keys that the user may not read, and writes the reply from the others. The queries share the links, the turns
//! and the memory budget of searches.

mod messages;
mod scan;

use super::Search;
use super::scheduler::{Job, Origin};
use crate::gathering::{self, Answering, Holder, Primary, Share};
use capstan_node_datatype::command::Args;
use capstan_node_datatype::command::selection::{Parse, REQUEST_BYTES_MAX, ROWS_BYTES_MAX, Row, Selection};
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_live_indexes::{Failure, Pace, Query, Role};
use capstan_node_resp::args::OwnedArgs;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::labels::RequiredLabels;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Lanes, Locked};
use capstan_proto::env::{BootInstant, UnixMs};
use messages::Answer;
use scan::Scan;
use std::sync::Arc;
use std::time::Duration;

/// A reply takes at most about this many times the memory of its rows, and as long as copying them this often.
const REPLY_COST: usize = 4;

/// A parsed command.
pub(crate) struct LabelQuery {
    pub(crate) selection: Box<dyn Selection>,
    args: OwnedArgs,
    db: u8,
    required: RequiredLabels,
}

/// Returns whether a user may read a key.
type KeyTest = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The client of a query.
pub(crate) struct Reader {
    pub(crate) resp: Resp,
    pub(crate) holder: Holder,
    /// `None` if the user may read every key.
    pub(crate) may_read: Option<KeyTest>,
}

impl LabelQuery {
    pub(crate) fn parse(lanes: &Lanes, parse: Parse, args: Args<'_>, db: u8) -> Result<Self, Error> {
        if args.encoded_len() > REQUEST_BYTES_MAX {
            return Err(Error::err(format!("a query by labels may have at most {REQUEST_BYTES_MAX} bytes")));
        }
        let selection = parse(args)?;
        let required = RequiredLabels::new(lanes, &selection.required_labels());
        Ok(Self { selection, args: args.to_owned(), db, required })
    }

    /// Returns the slots in which the query's database has keys.
    fn slots(&self, lanes: &Lanes) -> SlotSet {
        lanes.home(self.db).map_or_else(SlotSet::all, |home| [home].into_iter().collect())
    }

    /// Writes the reply from `rows`. They are left as they are if that is too much work for `pace`.
    fn reply(&self, rows: &mut Vec<Row>, reader: &Reader, pace: &Pace<'_>) -> Result<Vec<u8>, Failure> {
        let bytes: usize = rows.iter().map(messages::row_bytes).sum();
        pace.count_bytes(bytes * REPLY_COST)?;
        pace.hold(bytes * REPLY_COST)?;
        let mut rows = std::mem::take(rows);
        if let Some(may_read) = &reader.may_read {
            rows.retain(|row| may_read(&row.key));
        }
        rows.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let mut out = Reply::over(Vec::with_capacity(bytes), reader.resp);
        self.selection.reply(&rows, &mut out).map_err(refused)?;
        Ok(out.into_bytes())
    }
}

fn refused(error: Error) -> Failure {
    Failure::Refused(error.to_string())
}

/// Returns `bytes` if the rows of one command may be that large.
fn check_rows_bytes(bytes: usize) -> Result<usize, Failure> {
    if bytes > ROWS_BYTES_MAX {
        return Err(Failure::Refused(format!(
            "ERR the result of a query by labels exceeds {ROWS_BYTES_MAX} bytes: select fewer keys or samples"
        )));
    }
    Ok(bytes)
}

struct LabelQuestion {
    search: Arc<Search>,
    query: Arc<LabelQuery>,
    job: Arc<Job>,
}

impl gathering::Question for LabelQuestion {
    type Answer = Answer;

    async fn ask(&self, share: Share) -> Result<Answer, gathering::Failure> {
        let Self { search, query, job } = self;
        let primary = share.shard.map(|shard| Primary::of(&search.engine, shard)).transpose()?;
        let (slots, role) = (share.slots, share.role.into());
        Ok(match primary.filter(|primary| search.engine.id() != Some(&primary.node)) {
            Some(peer) => {
                let response = Box::pin(search.ask_peer_by_labels(peer.node, query, slots, role, job));
                peer.wait_for(&search.engine, job.deadline, response).await??
            }
            None => search.answer_by_labels(query, slots, role, job).await?,
        })
    }

    fn check_may_repeat(&self) -> Result<(), gathering::Failure> {
        Ok(())
    }
}

impl LabelQuestion {
    /// Returns the rows of all slots of the database.
    async fn gather(self, holder: Holder) -> Result<Vec<Row>, gathering::Failure> {
        let (engine, deadline) = (Arc::clone(&self.search.engine), self.job.deadline);
        let slots = self.query.slots(&engine.lanes);
        // This spawns no task, so a short query on one node completes in the first poll.
        if let Ok([share]) = <[Share; 1]>::try_from(gathering::shares(&engine, &slots, holder)?)
            && matches!(share.role, gathering::Role::Owner | gathering::Role::Replica)
        {
            match gathering::Question::ask(&self, share).await {
                Ok(answer) if answer.slots == slots => return Ok(answer.rows),
                Ok(_) | Err(gathering::Failure::SlotsMoving | gathering::Failure::Unavailable(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let collect = |mut answer: Answer| -> Result<(), gathering::Failure> {
            bytes = check_rows_bytes(bytes + answer.bytes())?;
            rows.append(&mut answer.rows);
            Ok(())
        };
        Box::pin(gathering::gather(&engine, self, slots, holder, deadline, collect)).await?;
        Ok(rows)
    }
}

impl Search {
    pub(crate) fn timeout_by_labels(&self) -> Duration {
        match self.engine.config.size(Key::SearchTimeout) {
            0 => Query::TIMEOUT_MAX,
            milliseconds => Duration::from_millis(milliseconds).min(Query::TIMEOUT_MAX),
        }
    }

    /// Runs `query` on all slots of its database, and returns the reply. The timeout counts from `began`.
    pub(crate) async fn run_by_labels(
        self: Arc<Self>,
        query: LabelQuery,
        reader: Reader,
        began: BootInstant,
    ) -> Result<Vec<u8>, Failure> {
        let (query, reader) = (Arc::new(query), Arc::new(reader));
        let attempt = |job: Arc<Job>| {
            let (search, query, reader) = (Arc::clone(&self), Arc::clone(&query), Arc::clone(&reader));
            async move {
                let question = LabelQuestion {
                    search: Arc::clone(&search),
                    query: Arc::clone(&query),
                    job: Arc::clone(&job),
                };
                let mut rows = match question.gather(reader.holder).await {
                    Err(gathering::Failure::Unserved(slot)) => {
                        return Err(Failure::Refused(format!(
                            "CLUSTERDOWN Hash slot {slot} is not served, and a query by labels needs all slots"
                        )));
                    }
                    rows => rows?,
                };
                search.work_for(&job, Box::new(move |pace| query.reply(&mut rows, &reader, pace))).await
            }
        };
        self.scheduler.run(Origin::Client, began.after(self.timeout_by_labels()), attempt).await
    }

    /// Like [`Self::run_by_labels`], for a transaction or script that has `locked` the lanes of the database. Fails
    /// unless this node has all its keys.
    pub(crate) fn run_by_labels_holding(
        &self,
        query: &LabelQuery,
        reader: &Reader,
        locked: &Locked<'_>,
        now: UnixMs,
        pace: &Pace<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let answering = Answering::begin(&self.services, reader.holder, self.engine.now())?;
        let role = if reader.holder == Holder::Replica { Role::Replica } else { Role::Owner };
        let slots = query.slots(&self.engine.lanes);
        let mut answer = Scan::new(&self.services, query, &slots, &role, now, pace)?.run_holding(locked)?;
        answering.finish(&self.engine)?;
        if answer.slots != slots {
            return Err(Failure::slots_moving());
        }
        query.reply(&mut answer.rows, reader, pace)
    }

    /// Answers for those of `slots` for which this node has `role`.
    async fn answer_by_labels(
        self: &Arc<Self>,
        query: &Arc<LabelQuery>,
        slots: SlotSet,
        role: Role,
        job: &Arc<Job>,
    ) -> Result<Answer, Failure> {
        let (search, query) = (Arc::clone(self), Arc::clone(query));
        let scan = move |pace: &Pace<'_>| search.scan_under_lease(&query, &slots, &role, pace);
        let (answer, conditions) = self.work_for(job, Box::new(scan)).await?;
        gathering::await_release(&self.engine, conditions, job.deadline).await?;
        Ok(answer)
    }

    fn scan_under_lease(
        &self,
        query: &LabelQuery,
        slots: &SlotSet,
        role: &Role,
        pace: &Pace<'_>,
    ) -> Result<(Answer, ReplyConditions), Failure> {
        let engine = &self.engine;
        let holder = if matches!(role, Role::Replica) { Holder::Replica } else { Holder::Primary };
        let answering = Answering::begin(&self.services, holder, engine.now())?;
        let answer = Scan::new(&self.services, query, slots, role, engine.wall_time(), pace)?.run()?;
        let conditions = answering.finish(engine)?;
        if let Role::Source { target } = role {
            gathering::check_migrating(&engine.view(), &answer.slots, *target)?;
        }
        Ok((answer, conditions))
    }
}
