//! Keeps a primary's links to its witnesses, asks them for promises, and proposes changes of the list.

use super::{States, wire};
use crate::control::incarnation::IncarnationContext;
use capstan_node_engine::services::witness_link;
use capstan_node_engine::view::lease::{PROMISE, PendingPromise, PrimaryRole, UsersStamp};
use capstan_node_engine::view::witness::{PROMISE_INTERVAL, PromiseRequest, Wanted, WitnessChoice};
use capstan_proto::env::Stream;
use capstan_proto::ids::GroupId;
use capstan_proto::in_sync::Member;
use capstan_proto::topology::Topology;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::MissedTickBehavior;

/// The meta group, shard and epoch in which this incarnation is a primary.
type Role = (GroupId, PrimaryRole);

/// Returns the group, shard and epoch, if `state` and the lease agree that this node is a primary.
fn role(incarnation: &IncarnationContext, state: &Topology) -> Option<Role> {
    let primary_role =
        PrimaryRole::of(state, incarnation.node, incarnation.id).filter(|_| incarnation.obeys(state))?;
    let is_current = incarnation.read_lease(|lease| lease.primary_role()) == Some(primary_role);
    is_current.then_some((state.group?, primary_role))
}

/// Chooses and asks witnesses whenever this node is a primary. Runs until the incarnation ends.
pub(in crate::control) async fn run(incarnation: Arc<IncarnationContext>, states: States) {
    let mut in_force = incarnation.in_force.subscribe();
    loop {
        in_force.mark_unchanged();
        let current = role(&incarnation, &Arc::clone(&states.borrow()));
        match current {
            Some(current) => ask_witnesses(&incarnation, &states, current).await,
            None if in_force.changed().await.is_err() => return,
            None => {}
        }
    }
}

/// Asks for promises until this node no longer has the role `current`.
async fn ask_witnesses(incarnation: &Arc<IncarnationContext>, states: &States, current: Role) {
    let (mut choice, mut in_force) = (WitnessChoice::default(), incarnation.in_force.subscribe());
    let (mut tasks, mut links) = (JoinSet::new(), BTreeMap::<Member, AbortHandle>::new());
    let mut rounds = tokio::time::interval(PROMISE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let state = Arc::clone(&states.borrow());
        if role(incarnation, &state) != Some(current) {
            return;
        }
        review(incarnation, &state, current.1, &mut choice);
        let mut unwanted = std::mem::take(&mut links);
        for witness in choice.asked() {
            let start = || tasks.spawn(keep_link(Arc::clone(incarnation), states.clone(), current, witness));
            links.insert(witness, unwanted.remove(&witness).unwrap_or_else(start));
        }
        unwanted.into_values().for_each(|link| link.abort());
        while tasks.try_join_next().is_some() {}
        tokio::select! {
            biased;
            _ = rounds.tick() => {
                // While the meta group is unreachable, no heartbeat checks the batcher.
                incarnation.check_batcher_health();
                incarnation.ask_witnesses.send_replace(());
                // A primary with an empty list renews its lease by this alone.
                if incarnation.obeys(&state) {
                    incarnation.with_lease(|lease, now| lease.ask(now));
                }
            }
            () = incarnation.review_witnesses.notified() => {}
            // This cannot fail: `incarnation` owns the sender.
            _ = in_force.changed() => {}
        }
    }
}

/// Passes the witness set in `state` to the lease, and proposes the list that `choice` wants.
fn review(
    incarnation: &IncarnationContext,
    state: &Topology,
    primary_role: PrimaryRole,
    choice: &mut WitnessChoice,
) {
    let Some(shard) = state.shards.get(&primary_role.shard) else { return };
    let is_new_proposal = incarnation.with_lease(|lease, now| {
        lease.follow_witnesses(primary_role, &shard.witness_set);
        match choice.review(state, shard, lease, now) {
            Wanted::List(list) => lease.propose(list, now),
            Wanted::Undecided => false,
        }
    });
    if is_new_proposal {
        incarnation.heartbeat_now.notify_one();
    }
}

/// Asks `witness` for a promise at once, and then in each round. Reconnects after a failure. Never returns.
async fn keep_link(incarnation: Arc<IncarnationContext>, states: States, current: Role, witness: Member) {
    let mut rounds = incarnation.ask_witnesses.subscribe();
    let mut link = Link { incarnation: &incarnation, states, current, witness, address: None, stream: None };
    loop {
        if let Err(error) = link.ask().await {
            tracing::debug!(witness = %witness.node, %error, "cannot ask a witness for a promise");
        }
        // This cannot fail: `incarnation` owns the sender.
        let _ = rounds.changed().await;
    }
}

/// A primary's connection to one incarnation of a node.
struct Link<'a> {
    incarnation: &'a IncarnationContext,
    states: States,
    current: Role,
    witness: Member,
    /// The last known address. The witness may still run there when the cluster state no longer shows it.
    address: Option<String>,
    stream: Option<Stream>,
}

impl Link<'_> {
    /// Asks for one promise. After an error the connection is closed, so that an answer is never taken for
    /// that of a later request.
    async fn ask(&mut self) -> io::Result<()> {
        let (incarnation, (group, primary_role)) = (self.incarnation, self.current);
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.dial().await?,
        };
        let state = Arc::clone(&self.states.borrow());
        let is_current = role(incarnation, &state) == Some(self.current);
        if let Some(ask) = incarnation.with_lease(|lease, now| is_current.then(|| lease.ask(now)).flatten()) {
            let request =
                PromiseRequest { group, primary_role, primary: incarnation.member(), witness: self.witness };
            // A later answer would be a promise that has already expired.
            if let Some(users) = tokio::time::timeout(PROMISE, exchange(&mut stream, &request)).await?? {
                self.record(&state, ask, users);
            }
        }
        self.stream = Some(stream);
        Ok(())
    }

    async fn dial(&mut self) -> io::Result<Stream> {
        let newest = witness_link::address(&self.states.borrow(), self.witness);
        self.address = newest.or(self.address.take());
        let address = self.address.as_deref().ok_or_else(|| io::Error::other("its address is unknown"))?;
        witness_link::dial(&self.incarnation.core.engine.env, &self.incarnation.secret, address).await
    }

    fn record(&self, state: &Topology, ask: PendingPromise, users: UsersStamp) {
        let incarnation = self.incarnation;
        let replicas = state.shards.get(&ask.primary_role.shard).map_or(&[][..], |shard| &shard.replicas);
        let (is_new, contact) = incarnation.with_lease(|lease, now| {
            let is_new = lease.promises().valid_from(self.witness, now).is_none();
            lease.promised(self.witness, ask, users);
            let has_replica = lease.promises().needed().any(|witness| replicas.contains(&witness.node));
            (is_new, lease.promises().complete_since().filter(|_| !has_replica))
        });
        // Rule `isolation-withholds-replies`: promises count as a grant only if no witness is a replica.
        contact.into_iter().for_each(|sent| incarnation.core.engine.log.record_grant(sent));
        if is_new {
            incarnation.review_witnesses.notify_one();
        }
    }
}

/// Sends `request` and reads the answer. Returns the witness's ACL users if it has promised.
async fn exchange(stream: &mut Stream, request: &PromiseRequest) -> io::Result<Option<UsersStamp>> {
    stream.write_all(&wire::encode_request(request)).await?;
    stream.flush().await?;
    let mut frame = [0; wire::ANSWER_BYTES];
    stream.read_exact(&mut frame).await?;
    Ok(wire::decode_answer(&frame))
}
