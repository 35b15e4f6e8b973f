//! What clients of this node ask of the meta group: settings of the cluster (CONFIG SET), changes of its nodes and slots
//! (CLUSTER), failovers to this node.
//!
//! It decides when an answer is one: committed, and in force in this node's lanes. A request whose answer was lost is
//! asked again under its own id, which does it once; when time runs out without an answer the outcome is unknown, and
//! that is what is said.

use super::admin::{AdminError, Done, FailoverKind, Verb};
use super::client::MetaGroup;
use super::life::Life;
use super::meeting;
use crate::control::Control;
use bytes::Bytes;
use capstan_proto::ids::{AttemptId, ConfigEpoch, NodeId, ShardId, Version};
use capstan_proto::migration::{Migration, MigrationId, Way};
use capstan_proto::rpc::v1::admin_client::AdminClient;
use capstan_proto::rpc::v1::finished_request::Outcome as Reported;
use capstan_proto::rpc::{redirect, v1};
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::Topology;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A client waits so long for a change of the cluster.
const LIMIT: Duration = Duration::from_secs(10);
/// The pause before it is asked again.
const PAUSE: Duration = Duration::from_millis(100);
/// A cluster whose processes have just been started comes to its feature level by itself within so long.
const LEVEL_WITHIN: Duration = Duration::from_secs(5);
/// What a refusal is called that comes before.
const LEVEL_TOO_LOW: &str = "LEVELTOOLOW";
/// And one that finds a slot at another shard.
const NOT_OWNER: &str = "NOTOWNER";

/// The way to the meta group for this node's clients. The node's core holds it, and the life holds the core, so the
/// life is only looked up here: when the control path has ended there is nobody to ask.
#[derive(Debug)]
pub struct Proposer {
    life: Weak<Life>,
    node: NodeId,
    group: Arc<MetaGroup>,
}

impl Proposer {
    /// For a registered life, with a choice of servers of its own.
    #[must_use]
    pub fn new(life: &Arc<Life>, group: Arc<MetaGroup>) -> Self {
        Self { life: Arc::downgrade(life), node: life.node, group }
    }

    fn life(&self) -> Result<Arc<Life>, AdminError> {
        self.life.upgrade().ok_or_else(|| AdminError::Unreachable("this node is stopping".to_owned()))
    }

    /// The node whose clients ask.
    pub fn core(&self) -> Result<Arc<Control>, AdminError> {
        self.life().map(|life| Arc::clone(&life.core))
    }

    /// Asks for a change. Returns when it is committed and in force here.
    pub async fn change(&self, verb: Verb) -> Result<Done, AdminError> {
        let life = self.life()?;
        let mut sent = Sent::Never;
        let asking = async {
            let wire = self.wire(&life, verb.clone()).await?;
            let began = life.core.engine.now();
            loop {
                let reply = self.ask(request(&life, wire.clone()), &mut sent).await?;
                let is_early = life.core.engine.now().since(began) < LEVEL_WITHIN;
                if reply.rejected_code == LEVEL_TOO_LOW && is_early {
                    tokio::time::sleep(PAUSE).await;
                } else {
                    return settled(&life, reply, &verb).await;
                }
            }
        };
        // The meta leader waits one TTL for a node that misses a change of the users.
        let limit = if matches!(verb, Verb::Users(_)) { LIMIT + 2 * life.ttl() } else { LIMIT };
        let asked = tokio::time::timeout(limit, asking).await;
        match asked {
            Ok(done) => done,
            Err(_) => Err(match sent {
                Sent::Never => AdminError::Unreachable("no leader answered in time".to_owned()),
                Sent::Perhaps => AdminError::Unknown(format!("no answer within {} s", limit.as_secs())),
            }),
        }
    }

    /// The running node that has this client port or admin port on a host.
    pub(crate) async fn locate(&self, host: &str, port: u16) -> Result<NodeId, AdminError> {
        let life = self.life()?;
        super::locating::find(&life, &self.group, host, port).await
    }

    /// What was decided about a shard. Asks until a leader answers.
    pub(crate) async fn history(&self, shard: ShardId) -> Vec<v1::HistoryEvent> {
        let asked = v1::HistoryRequest { shard: shard.to_string(), linearizable: true, ..Default::default() };
        loop {
            if let Ok((address, channel)) = self.group.pick() {
                match AdminClient::new(channel).history(asked.clone()).await {
                    Ok(reply) => return reply.into_inner().events,
                    Err(status) => self.group.failed(&address, &status),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask(
        &self,
        request: v1::ProposeRequest,
        sent: &mut Sent,
    ) -> Result<v1::ProposeReply, AdminError> {
        loop {
            let (address, channel) =
                self.group.pick().map_err(|error| AdminError::Unreachable(error.to_string()))?;
            let before = *sent;
            *sent = Sent::Perhaps;
            match AdminClient::new(channel).propose(request.clone()).await {
                Ok(reply) => return Ok(reply.into_inner()),
                Err(status) => {
                    let led = redirect::leader(&status).is_some();
                    if led || redirect::never_sent(&status) {
                        *sent = before;
                    } else if !redirect::try_the_next(&status) {
                        let why = status.message().to_owned();
                        return Err(AdminError::Rejected { why, redis: None });
                    }
                    self.group.failed(&address, &status);
                    if !led {
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            }
        }
    }

    /// The verb as the meta group reads it, asked by this node.
    async fn wire(&self, life: &Life, verb: Verb) -> Result<v1::verb::Verb, AdminError> {
        use v1::verb::Verb as Wire;
        let (me, bytes) = (Bytes::copy_from_slice(&self.node.0), |id: &[u8; 20]| Bytes::copy_from_slice(id));
        let migration = |slots, source, target, way| {
            let id = MigrationId { source, attempt: AttemptId(0) };
            Wire::BeginMigration((&Migration { id, target, slots, way }).into())
        };
        Ok(match verb {
            Verb::SetSetting { name, value } => {
                Wire::SetSetting(v1::Setting { name: name.to_owned(), value })
            }
            Verb::Libraries(change) => Wire::Libraries((&change).into()),
            Verb::Users(change) => Wire::Users((&change).into()),
            Verb::Replicate { node, shard } => {
                Wire::Replicate(v1::ReplicateVerb { node: bytes(&node.0), shard: bytes(&shard.0) })
            }
            Verb::Failover { shard, kind } => {
                let kind = match kind {
                    FailoverKind::Planned => 0,
                    FailoverKind::Forced => 1,
                };
                Wire::Failover(v1::FailoverVerb { shard: bytes(&shard.0), candidate: Some(me), kind })
            }
            Verb::Ask { node, ask } => Wire::Asked(v1::Asked { node: bytes(&node.0), ask: Some(ask) }),
            Verb::Meet { ip, port } => {
                let peer = meeting::found(life, &self.group, ip, port).await?;
                meeting::refuse_keys(life, &self.group, peer).await?;
                let [new_shard, peers_new_shard] = [(); 2].map(|()| bytes(&fresh_shard(&life.core).0));
                let met = v1::Met { peer: bytes(&peer.0), new_shard, peers_new_shard };
                Wire::Asked(v1::Asked { node: me, ask: Some(v1::asked::Ask::Meet(met)) })
            }
            Verb::Take { slots, from, to } => migration(slots, from, Some(to), Way::Left),
            Verb::Move { slots, from, to } => migration(slots, from, Some(to), Way::Copied),
            Verb::Vacate { slots, from, refusal: _ } => migration(slots, from, None, Way::Emptied),
            Verb::Direct(verb) => verb,
            Verb::Cancel(id) => Wire::CancelMigration((&id).into()),
        })
    }
}

/// A request of its own, which is done once.
fn request(life: &Life, verb: v1::verb::Verb) -> v1::ProposeRequest {
    let mut id = [0; 16];
    life.core.engine.env.random.fill(&mut id);
    let group = life.core.engine.allegiance.adopter().or(life.core.engine.topology().group);
    v1::ProposeRequest {
        request_id: Bytes::copy_from_slice(&id),
        author: format!("node {}", life.node),
        obeys: group.map(|group| life.core.engine.allegiance.obeys(group)),
        verb: Some(v1::Verb { verb: Some(verb) }),
    }
}

/// An id for a shard that may be founded.
#[must_use]
pub(crate) fn fresh_shard(core: &Control) -> ShardId {
    let mut id = [0; 20];
    core.engine.env.random.fill(&mut id);
    ShardId(id)
}

/// A client that got its answer finds the change in force here.
async fn settled(life: &Life, reply: v1::ProposeReply, verb: &Verb) -> Result<Done, AdminError> {
    let given_up = given_up(verb).filter(|_| reply.rejected_code == NOT_OWNER);
    if !reply.done && given_up.is_none() {
        return Err(rejected(reply));
    }
    let version = reply.version.and_then(|version| Version::try_from(version).ok()).unwrap_or_default();
    let mut in_force = life.in_force.subscribe();
    // The sender lives in `life`: an error cannot happen while this is awaited.
    let _ = in_force.wait_for(|reached| *reached >= version).await;
    if let Some(runs) = given_up {
        // They had left before this node heard of it, and giving up what is another's changes nothing.
        let topology = life.core.engine.topology();
        let here = topology.led_by(life.node).map(|shard| shard.id);
        let have_left = runs.iter().flat_map(SlotRange::slots).all(|slot| topology.owner(slot) != here);
        return if have_left { Ok(Done::AsAsked) } else { Err(rejected(reply)) };
    }
    match reply.finished.and_then(|finished| finished.outcome) {
        Some(Reported::EpochBumped(v1::BumpedEpoch { epoch, higher })) => {
            Ok(Done::Epoch { epoch: ConfigEpoch(epoch), raised: higher })
        }
        Some(Reported::MigrationBegun(id)) => {
            let unreadable = |error| AdminError::Unknown(format!("the answer cannot be read: {error}"));
            begun(life, id.try_into().map_err(unreadable)?, verb).await
        }
        Some(_) | None => Ok(Done::AsAsked),
    }
}

/// The slots of a DELSLOTS.
fn given_up(verb: &Verb) -> Option<Vec<SlotRange>> {
    let Verb::Ask { ask: v1::asked::Ask::DelSlots(slots), .. } = verb else { return None };
    slots.runs.clone().into_iter().map(|run| run.try_into().ok()).collect()
}

/// What comes of a verb that has begun a migration.
async fn begun(life: &Life, id: MigrationId, verb: &Verb) -> Result<Done, AdminError> {
    let (slots, owner, refusal) = match verb {
        Verb::Move { .. } => return Ok(Done::Begun(id)),
        Verb::Take { slots, to, from: _ } => (&slots[..], Some(*to), None),
        Verb::Vacate { slots, refusal, from: _ } => (&slots[..], None, Some(*refusal)),
        Verb::SetSetting { .. }
        | Verb::Libraries(_)
        | Verb::Users(_)
        | Verb::Replicate { .. }
        | Verb::Ask { .. }
        | Verb::Meet { .. }
        | Verb::Direct(_)
        | Verb::Cancel(_)
        | Verb::Failover { .. } => (&[][..], None, None),
    };
    let state = ended(life, id).await;
    if slots.first().is_none_or(|run| state.owner(run.first) == owner) {
        return Ok(Done::AsAsked);
    }
    let why = format!("migration {id} was undone: see `capstan history`");
    Err(AdminError::Rejected {
        why,
        redis: refusal.filter(|_| life.core.engine.has_keys()).map(str::to_owned),
    })
}

/// The first cluster state in force here that does not know a migration any more.
async fn ended(life: &Life, id: MigrationId) -> Arc<Topology> {
    let mut in_force = life.in_force.subscribe();
    loop {
        let state = life.core.engine.topology_snapshot();
        if !state.migrations.contains_key(&id) && *in_force.borrow_and_update() >= state.version {
            return state;
        }
        // As above.
        let _ = in_force.changed().await;
    }
}

fn rejected(reply: v1::ProposeReply) -> AdminError {
    if reply.rejected_code == capstan_proto::users::OUTDATED {
        return AdminError::Outdated;
    }
    let mut redis = None;
    // A meta server of the first release says it in its own words only.
    if let Some(Reported::Refused(refusal)) = reply.finished.and_then(|finished| finished.outcome) {
        redis = Some(refusal.redis).filter(|words| !words.is_empty());
    }
    AdminError::Rejected { why: reply.rejected_why, redis }
}

#[derive(Clone, Copy)]
enum Sent {
    Never,
    Perhaps,
}
