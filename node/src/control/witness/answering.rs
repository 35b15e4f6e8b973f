//! Answers primaries' requests for promises, and provides the witness reports for heartbeats.

use super::{States, wire};
use crate::control::incarnation::IncarnationContext;
use capstan_node_engine::services::witness_link::AcceptedLink;
use capstan_node_engine::view::witness::{PROMISE_INTERVAL, WitnessState};
use capstan_proto::env::BootInstant;
use capstan_proto::in_sync::Member;
use capstan_proto::rules::Rules;
use capstan_proto::topology::Topology;
use capstan_proto::witness::WitnessReport;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

/// The maximum number of open links. Each primary opens at most one to this node.
const LINKS_MAX: usize = 4096;
/// A link is closed if a request and its answer take longer than this, including the wait for the request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's state as a witness, and the copy of the cluster state that it reflects.
#[derive(Debug)]
pub(in crate::control) struct Witnessing {
    state: WitnessState,
    copy: Arc<Topology>,
}

impl Witnessing {
    pub(in crate::control) fn new(me: Member, rules: Rules) -> Self {
        Self { state: WitnessState::new(me, rules), copy: Arc::default() }
    }
}

/// Brings the witness's state up to date, and calls `act` with it, the newest cluster state and the time.
/// Returns `None` if that cluster state is from a meta group that this node has left, or if the
/// incarnation has ended.
fn with_state<T>(
    incarnation: &IncarnationContext,
    states: &States,
    act: impl FnOnce(&mut WitnessState, &Topology, BootInstant) -> T,
) -> Option<T> {
    let mut witnessing = incarnation.witnessing.lock();
    let (Witnessing { state, copy }, now) = (&mut *witnessing, incarnation.core.engine.now());
    state.note_running(now);
    let newest = Arc::clone(&states.borrow());
    if newest.version > copy.version {
        state.follow(&newest, copy, now);
        *copy = newest;
    }
    incarnation.obeys(copy).then(|| incarnation.core.ending.unless_ended(|| act(state, copy, now)))?
}

/// Returns a report for each shard that lists this incarnation as a witness.
pub(in crate::control) fn reports(incarnation: &IncarnationContext, states: &States) -> Vec<WitnessReport> {
    with_state(incarnation, states, |state, _, now| state.reports(now).collect()).unwrap_or_default()
}

/// Serves witness links, and triggers a heartbeat when a report becomes urgent. Runs until `states` closes.
pub(in crate::control) async fn run(incarnation: Arc<IncarnationContext>, states: States) {
    tokio::select! {
        biased;
        () = accept(&incarnation, &states) => {}
        () = watch_reports(&incarnation, states.clone()) => {}
    }
}

async fn accept(incarnation: &Arc<IncarnationContext>, states: &States) {
    let (mut accepted, mut links) = (incarnation.core.services.witness_links.listen(), JoinSet::new());
    while let Some(link) = accepted.recv().await {
        while links.try_join_next().is_some() {}
        if links.len() < LINKS_MAX {
            let (incarnation, states) = (Arc::clone(incarnation), states.clone());
            links.spawn(async move {
                let Err(error) = serve(&incarnation, &states, link).await;
                tracing::debug!(%error, "a primary's witness link has ended");
            });
        }
    }
}

async fn serve(
    incarnation: &IncarnationContext,
    states: &States,
    AcceptedLink { mut stream, received }: AcceptedLink,
) -> io::Result<!> {
    let mut received = &received[..];
    loop {
        let exchange = async {
            let mut frame = [0; wire::REQUEST_BYTES];
            (&mut received).chain(&mut stream).read_exact(&mut frame).await?;
            let request = wire::decode_request(&frame);
            let promise = with_state(incarnation, states, |state, copy, now| {
                state.answer(&request, copy, now).then(|| {
                    incarnation.core.contact.promise.record(now);
                    incarnation.users_stamp(copy)
                })
            });
            stream.write_all(&wire::encode_answer(promise.flatten())).await?;
            stream.flush().await
        };
        tokio::time::timeout(IDLE_TIMEOUT, exchange).await??;
    }
}

async fn watch_reports(incarnation: &IncarnationContext, mut states: States) {
    let (mut known, mut in_force) = (Vec::new(), incarnation.in_force.subscribe());
    loop {
        states.mark_unchanged();
        let (reports, next_change) = with_state(incarnation, &states, |state, _, now| {
            (state.reports(now).collect::<Vec<_>>(), state.next_change(now).map(|at| at.since(now)))
        })
        .unwrap_or_default();
        if reports.iter().any(|report| (report.silent || report.stopped) && !known.contains(report)) {
            incarnation.heartbeat_now.notify_one();
        }
        known = reports;
        let pause = next_change.map_or(PROMISE_INTERVAL, |pause| pause.min(PROMISE_INTERVAL));
        tokio::select! {
            biased;
            changed = states.changed() => if changed.is_err() { return },
            // `in_force` is also signalled when the node obeys its meta group again.
            _ = in_force.changed(), if known.is_empty() => {}
            () = tokio::time::sleep(pause), if !known.is_empty() => {}
        }
    }
}
