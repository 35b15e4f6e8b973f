//! One connection from the CLI. Each request is answered before the next is read, and a refusal closes the
//! connection.

use super::export::Export;
use super::restoring::Restoring;
use super::sums::{self, Cursor, PAUSE_MAX, Pause};
use super::wire::{Greeting, Link, Reply, Request};
use super::{Refusal, adoption_report, run_blocking};
use crate::backup::Backups;
use crate::engine::group_binding;
use crate::persistence::retention;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::Stream;
use capstan_proto::ids::{Position, ShardId};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, BufStream};

/// The work in progress on one connection.
struct Session<'a> {
    core: &'a Arc<Backups>,
    export: Option<Export<'a>>,
    restoring: Option<Restoring>,
    pause: Option<Pause<'a>>,
    cursor: Cursor,
}

/// Serves the connection until it ends, and returns the reason.
pub(crate) async fn serve(core: &Arc<Backups>, stream: Stream) -> io::Error {
    let mut session = Session { core, export: None, restoring: None, pause: None, cursor: Cursor::default() };
    let Err(ended) = session.run(Link(BufStream::new(stream))).await;
    ended
}

fn greeting(core: &Backups) -> Result<Greeting, Refusal> {
    let node = *core.engine.id().filter(|_| core.disk.is_open()).ok_or(Refusal::Loading)?;
    let view = core.engine.view();
    Ok(Greeting {
        node,
        group: view.topology().group,
        shard: core.engine.log_shard(),
        keys: core.engine.lanes.by_database().iter().map(|database| database.keys).sum(),
    })
}

fn epochs(core: &Backups, shard: ShardId) -> Result<Reply, Refusal> {
    (core.engine.log.primary_epoch().0 != 0 && core.engine.log_shard() == Some(shard))
        .then_some(())
        .ok_or(Refusal::NotPrimary)?;
    let epochs =
        core.engine.log.epochs().iter().map(|it| Position { epoch: it.epoch, batch: it.first }).collect();
    Ok(Reply { epochs, time: core.engine.wall_time(), ..Reply::default() })
}

impl Session<'_> {
    async fn run(&mut self, mut link: Link) -> io::Result<!> {
        let greeting = greeting(self.core).map_err(|refusal| refusal.to_string());
        link.send(&greeting, &[]).await?;
        greeting.map_err(io::Error::other)?;
        loop {
            let (request, load) = {
                let mut receiving = std::pin::pin!(link.receive());
                match tokio::time::timeout(PAUSE_MAX, &mut receiving).await {
                    Ok(received) => received?,
                    Err(_) => {
                        self.pause = None;
                        receiving.await?
                    }
                }
            };
            // `Request::Put` may wait indefinitely for replicas or the disk, so cancel it when the CLI
            // disconnects.
            let may_hang = matches!(request, Request::Put(_));
            let reply = tokio::select! {
                biased;
                reply = self.answer(request, load) => reply,
                _ = link.0.fill_buf(), if may_hang => Err(Refusal::UnexpectedRequest),
            };
            let reply = reply.map_err(|refusal| refusal.to_string());
            link.send(&reply, reply.as_ref().map_or(&[], |reply| &reply.payload)).await?;
            reply.map_err(io::Error::other)?;
        }
    }

    async fn answer(&mut self, request: Request, load: Vec<u8>) -> Result<Reply, Refusal> {
        let (core, pause, mut reply) = (self.core, self.pause.take(), Reply::default());
        match request {
            Request::Copy(slots) => self.export = Some(Export::begin(core, SlotSet::of(&slots)).await?),
            Request::Next => reply = begun(self.export.as_mut())?.next().await?,
            Request::Hold(limit) => reply = begun(self.export.as_mut())?.pause(limit).await?,
            Request::Go => reply.done = begun(self.export.as_mut())?.resume().await?,
            Request::Restore(slots) => {
                self.restoring = Some(Restoring::begin(core, SlotSet::of(&slots), load).await?)
            }
            Request::Take => {
                let restoring = begun(self.restoring.take())?;
                let restoring =
                    run_blocking(core, move |core| restoring.apply_to_shadow(core, &load)).await?;
                reply.keys = self.restoring.insert(restoring).keys();
            }
            Request::Put(present) => {
                let restoring = begun(self.restoring.take())?.put(core, present).await?;
                reply = self.restoring.insert(restoring).progress(core);
                if reply.done
                    && let Some(frontend) = core.disk.frontend.upgrade()
                {
                    frontend.serve_blocked_clients();
                }
            }
            Request::Sync(position) => {
                let synced =
                    tokio::time::timeout(PAUSE_MAX, core.engine.log.wal().until_durable(position.batch.0));
                reply.done = core.engine.log.holds(position) && synced.await.is_ok();
            }
            Request::Epochs(shard) => reply = epochs(core, shard)?,
            Request::Log(shard, from) => {
                let of = Arc::clone(core);
                let (load, later) =
                    core.engine.env.on_disk(move |_| retention::read(&of.disk, shard, from)).await?;
                (reply.payload, reply.position.batch.0) = (load, later.unwrap_or(0));
            }
            Request::Pause => {
                drop(pause);
                self.pause = Some(core.disk.between_batches().await);
            }
            Request::Sum => {
                let cursor = self.cursor;
                (reply, self.cursor) = run_blocking(core, move |core| sums::next(core, cursor)).await?;
            }
            Request::SumAt(position, slots) => reply = sums::at(core, pause, position, slots).await?,
            Request::Account(known) => {
                reply = run_blocking(core, move |core| adoption_report::report(core, known)).await?
            }
            Request::Obey(group, servers) => {
                group_binding::switch_group(&core.engine, group, servers).await?
            }
        }
        Ok(reply)
    }
}

fn begun<T>(work: Option<T>) -> Result<T, Refusal> {
    work.ok_or(Refusal::UnexpectedRequest)
}
