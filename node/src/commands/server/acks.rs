//! WAIT and WAITAOF, which wait for acknowledgements, and BGREWRITEAOF, which starts a checkpoint.
//!
//! WAIT and WAITAOF wait for the newest batch that the connection has written (`Session::written`). Their
//! reply is deferred, so they hold no lane meanwhile. Inside a transaction, where no command may wait, they
//! report the current counts.

use crate::clients::blocking::role_changed;
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::table::Categories;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use capstan_node_engine::config::Key;
use capstan_node_engine::log::Log;
use capstan_node_engine::view::role::Role;
use capstan_node_resp::{Error, Reply};
use capstan_proto::ids::ShardEpoch;
use std::sync::Arc;
use std::time::Duration;

/// The command table rows of this family.
pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "bgrewriteaof",
        arity: 1,
        flags: Flags::ADMIN.union(Flags::NOSCRIPT),
        group: Group::Server,
        summary: "Starts a checkpoint, which replaces the log before it",
        run: Handler::Node(bgrewriteaof),
        ..Spec::DEFAULT
    },
    Spec {
        name: "wait",
        arity: 3,
        flags: Flags::BLOCKING,
        since: "3.0.0",
        categories: Some(Categories::CONNECTION),
        summary: "Waits until enough replicas have this connection's writes, or until a timeout",
        args: &[Arg::integer("numreplicas"), Arg::integer("timeout")],
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        run: Handler::Node(wait),
        ..Spec::DEFAULT
    },
    Spec {
        name: "waitaof",
        arity: 4,
        flags: Flags::BLOCKING,
        since: "7.2.0",
        categories: Some(Categories::CONNECTION),
        summary: "Waits until this connection's writes are on disk, locally and on replicas",
        args: &[Arg::integer("numlocal"), Arg::integer("numreplicas"), Arg::integer("timeout")],
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        run: Handler::Node(waitaof),
        ..Spec::DEFAULT
    },
];

/// Parses argument `at` as a timeout in milliseconds, and returns what is left of it. Returns `None` for 0, which
/// means no limit.
fn timeout(ctx: &Ctx<'_>, args: Args<'_>, at: usize) -> Result<Option<Duration>, Error> {
    let waited = ctx.session.link_request().map_or(Duration::ZERO, |request| request.waited);
    let ms = args.int(at).map_err(|_| Error::err("timeout is not an integer or out of range"))?;
    match u64::try_from(ms) {
        Ok(0) => Ok(None),
        Ok(ms) => Ok(Some(Duration::from_millis(ms).saturating_sub(waited))),
        Err(_) => Err(Error::err("timeout is negative")),
    }
}

/// Waits until `replicas` replicas have acknowledged `batch`, or `limit` has passed, and returns how many
/// have. Fails if this node is no longer the primary in `epoch`, because later acknowledgements refer to a
/// different log.
async fn acknowledged(
    log: &Log,
    epoch: ShardEpoch,
    batch: u64,
    replicas: usize,
    limit: Option<Duration>,
) -> Result<usize, Error> {
    let count = |log: &Log| {
        let count = log.count_acked(batch);
        // Check the epoch after counting. If it is unchanged, all counted acknowledgements refer to this
        // epoch's log.
        if log.primary_epoch() == epoch { Ok(count) } else { Err(role_changed()) }
    };
    let enough = log.until_acked(batch, |log| match count(log) {
        Ok(count) if count < replicas => None,
        ends => Some(ends),
    });
    match limit {
        None => enough.await,
        Some(limit) => tokio::time::timeout(limit, enough).await.unwrap_or_else(|_| count(log)),
    }
}

/// Returns the number of the batch with this connection's last write. Returns `None` if that write was made
/// in an earlier epoch and lost in a failover, so that no replica will ever have it.
fn last_written(ctx: &Ctx<'_>) -> Option<u64> {
    let written = ctx.session.written;
    match ctx.earlier_batch.max(ctx.data.logged_batch()) {
        0 => ctx.core.engine.log.holds(written).then_some(written.batch.0),
        now => Some(now),
    }
}

/// Fails within a transaction or script of a gateway client, whose earlier writes only the gateway knows.
fn check_writes_are_known(ctx: &Ctx<'_>) -> Outcome {
    match ctx.session.link.is_some() && !ctx.within.may_wait() {
        true => Err(Error::err("through the gateway, send WAIT and WAITAOF after the transaction or script")),
        false => Ok(()),
    }
}

/// `WAIT numreplicas timeout`
fn wait(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    check_writes_are_known(ctx)?;
    if ctx.core.engine.role() != Role::Primary {
        return Err(Error::err(
            "WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is \
             configured to be writable (which is not the default) writes to replicas are just local and are not \
             propagated.",
        ));
    }
    let replicas = args.int(1)?;
    let limit = timeout(ctx, args, 2)?;
    // A negative number of replicas is satisfied at once.
    let replicas = usize::try_from(replicas.max(0)).unwrap_or(usize::MAX);
    let epoch = ctx.core.engine.log.primary_epoch();
    let batch = last_written(ctx);
    let count = batch.map_or(0, |batch| ctx.core.engine.log.count_acked(batch));
    let Some(batch) = batch.filter(|_| count < replicas && ctx.within.may_wait()) else {
        ctx.out.int(count as i64);
        return Ok(());
    };
    let log = Arc::clone(&ctx.core.engine.log);
    let mut out = Reply::over(Vec::new(), ctx.session.resp);
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Cancel, async move {
        let count = acknowledged(&log, epoch, batch, replicas, limit).await;
        Answer::without_data(count.map(|count| {
            out.int(count as i64);
            Some(out.into_bytes())
        }))
    }));
    Ok(())
}

/// `WAITAOF numlocal numreplicas timeout`. The nodes that the command waits for are asked to fsync now,
/// regardless of their fsync policy.
fn waitaof(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    check_writes_are_known(ctx)?;
    let local = args.int(1)?;
    if !(0..=1).contains(&local) {
        return Err(Error::err("value is out of range, value must between 0 and 1"));
    }
    let replicas = args.int(2)?;
    if replicas < 0 {
        return Err(Error::OutOfRangePositive);
    }
    let limit = timeout(ctx, args, 3)?;
    if ctx.core.engine.role() != Role::Primary {
        return Err(Error::err(
            "WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local \
             and are not propagated.",
        ));
    }
    if local > 0 && ctx.core.config().number(Key::Appendonly) == 0 {
        return Err(Error::err("WAITAOF cannot be used when numlocal is set but appendonly is disabled."));
    }
    let (log, epoch, batch) =
        (Arc::clone(&ctx.core.engine.log), ctx.core.engine.log.primary_epoch(), last_written(ctx));
    let counts = batch.map_or([0, 0], |batch| synced(&log, batch));
    let Some(batch) = batch.filter(|_| (counts[0] < local || counts[1] < replicas) && ctx.within.may_wait())
    else {
        write_synced_counts(ctx.out, counts);
        return Ok(());
    };
    let request = capstan_node_engine::replication::fsync_request(&ctx.core.engine);
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    let mut out = Reply::over(Vec::new(), ctx.session.resp);
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Cancel, async move {
        let here = async {
            if local > 0 {
                // The WAL may have been enabled only a moment ago.
                log.wal().until(|journal| journal.is_on().then_some(())).await;
                log.wal().until_durable(batch).await;
            }
        };
        let enough = async { tokio::join!(here, log.until_synced(batch, replicas, request.as_ref())) };
        tokio::select! {
            biased;
            () = log.until(|log| (log.primary_epoch() != epoch).then_some(())) => {}
            _ = tokio::time::timeout(limit.unwrap_or(Duration::MAX), enough) => {}
        }
        write_synced_counts(&mut out, synced(&log, batch));
        Answer::without_data(if log.primary_epoch() == epoch {
            Ok(Some(out.into_bytes()))
        } else {
            Err(role_changed())
        })
    }));
    Ok(())
}

/// Returns whether this node has fsynced `batch` (0 or 1), and how many replicas have.
fn synced(log: &Log, batch: u64) -> [i64; 2] {
    [i64::from(log.wal().durable() >= Some(batch)), log.count_synced(batch) as i64]
}

fn write_synced_counts(out: &mut Reply, counts: [i64; 2]) {
    out.array(2);
    counts.into_iter().for_each(|count| out.int(count));
}

/// `BGREWRITEAOF`
fn bgrewriteaof(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    capstan_node_engine::persistence::rewrite(&ctx.core.disk)?;
    ctx.out.simple("Background append only file rewriting started");
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::framework::invoke::call::Within;
    use crate::commands::test_harness::TestNode;
    use capstan_node_engine::log::{EpochStart, Follower, FollowerOut, Log, LogWanted};
    use capstan_proto::ids::{BatchNumber, Incarnation, NodeId, Position, ShardEpoch, SpawnToken};
    use std::sync::Arc;

    #[test]
    fn errors_have_the_texts_of_redis() {
        let mut node = TestNode::new();
        for (text, want) in [
            ("WAIT x 0", "-ERR value is not an integer or out of range"),
            ("WAIT 0 x", "-ERR timeout is not an integer or out of range"),
            ("WAIT 0 -1", "-ERR timeout is negative"),
            ("WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1"),
            ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive"),
            ("WAITAOF 0 0 -1", "-ERR timeout is negative"),
            ("WAITAOF 1 0 0", "-ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."),
        ] {
            assert_eq!(node.run_line(text), format!("{want}\\r\\n"), "{text}");
        }
    }

    #[test]
    fn wait_returns_at_once_for_zero_replicas_and_in_a_transaction() {
        let mut node = TestNode::new();
        assert_eq!(node.run_line("WAIT 0 0"), ":0\\r\\n");
        assert_eq!(node.run_line("WAIT -1 0"), ":0\\r\\n");
        assert_eq!(node.run_line("WAITAOF 0 0 0"), "*2\\r\\n:0\\r\\n:0\\r\\n");
        node.within = Within::Exec;
        assert_eq!(node.run_line("WAIT 5 0"), ":0\\r\\n");
        assert_eq!(node.run_line("WAITAOF 0 5 0"), "*2\\r\\n:0\\r\\n:0\\r\\n");
    }

    async fn answer(node: &mut TestNode) -> String {
        let later = node.session.later.take().expect("it waits");
        let reply = later.answer.await.reply.expect("no error").expect("a reply");
        reply.escape_ascii().to_string()
    }

    /// Makes the node the primary in `epoch`, and returns a follower.
    fn lead(log: &Arc<Log>, epoch: u64) -> Follower {
        log.open_epoch(ShardEpoch(epoch));
        log.set_wanted(LogWanted::Yes);
        let incarnation = Incarnation { counter: 1, token: SpawnToken([0; 16]) };
        log.follow(NodeId([1; 20]), incarnation, FollowerOut::new(tokio::io::sink()))
    }

    #[tokio::test]
    async fn wait_returns_when_enough_replicas_acknowledge_or_on_timeout() {
        let mut node = TestNode::new();
        let log = node.core.engine.log.clone();
        let follower = lead(&log, 1);
        assert_eq!(node.run_line("SET a 1"), "+OK\\r\\n");
        log.drain();
        assert_eq!(node.run_line("WAIT 1 5"), "");
        assert_eq!(answer(&mut node).await, ":0\\r\\n", "the time is up");
        assert_eq!(node.run_line("WAIT 1 0"), "");
        follower.acked(log.last().batch.0, 0);
        assert_eq!(answer(&mut node).await, ":1\\r\\n");
        assert_eq!(node.run_line("WAIT 1 0"), ":1\\r\\n", "at once");
        assert_eq!(node.run_line("WAITAOF 0 1 5"), "");
        assert_eq!(answer(&mut node).await, "*2\\r\\n:0\\r\\n:0\\r\\n");
        assert_eq!(node.run_line("WAITAOF 0 1 0"), "");
        follower.synced(log.last().batch.0);
        assert_eq!(answer(&mut node).await, "*2\\r\\n:0\\r\\n:1\\r\\n");
    }

    /// Writes a key, and records the position in the session as a connection does.
    fn write(node: &mut TestNode, epoch: u64) -> Position {
        assert_eq!(node.run_line("SET a 1"), "+OK\\r\\n");
        node.core.engine.log.drain();
        let batch = std::mem::take(&mut node.written).batch;
        node.session.note_written(ShardEpoch(epoch), batch);
        node.session.written
    }

    #[test]
    fn lost_write_is_not_acknowledged_after_the_node_is_promoted_again() {
        for (newest, says) in [(0, ":1\\r\\n"), (1, ":0\\r\\n")] {
            let mut node = TestNode::new();
            let log = node.core.engine.log.clone();
            drop(lead(&log, 1));
            let written = write(&mut node, 1);
            log.step_down();
            // The next primary had everything either including or excluding this write, and has written much
            // since.
            let first = BatchNumber(written.batch.0 + 1 - newest);
            let (one, two) = (ShardEpoch(1), ShardEpoch(2));
            let epochs =
                vec![EpochStart { epoch: one, first: BatchNumber(1) }, EpochStart { epoch: two, first }];
            log.start_over(Position { epoch: two, batch: BatchNumber(99) }, epochs);
            let follower = lead(&log, 3);
            follower.acked(log.last().batch.0, 0);
            assert_eq!(node.run_line("WAIT 1 0"), says);
            let again = write(&mut node, 3);
            follower.acked(again.batch.0, 0);
            assert_eq!(node.run_line("WAIT 1 0"), ":1\\r\\n");
        }
    }

    #[tokio::test]
    async fn waiting_client_gets_an_error_when_the_primary_steps_down() {
        let mut node = TestNode::new();
        let log = node.core.engine.log.clone();
        let _follower = lead(&log, 1);
        write(&mut node, 1);
        assert_eq!(node.run_line("WAIT 1 0"), "");
        let later = node.session.later.take().expect("it waits");
        let waiting = tokio::spawn(later.answer);
        log.step_down();
        let error = waiting.await.expect("no panic").reply.expect_err("it cannot be known");
        assert!(error.to_string().starts_with("UNBLOCKED"), "{error}");
    }
}
