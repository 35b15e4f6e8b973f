//! CONFIG for a client of the gateway, which takes the whole cluster for one standalone Redis.
//!
//! The client cannot choose its node, so a change applies to all nodes or is refused. Of the settings that each node
//! has for itself, only `notify-keyspace-events` is accepted, because libraries set it when they start. It becomes a
//! wanted setting, so that it also reaches the nodes that restart or join later.

use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::{Ctx, Outcome};
use crate::control::admin::{AdminError, MetaRequest};
use crate::control::propose::Proposer;
use crate::gateway::frames;
use crate::gateway::pool::Pool;
use crate::gateway::wire::Caller;
use capstan_node_engine::config::{Change, Config, Key, Row, Scope, SetError};
use capstan_node_resp::Error;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::topology::{PLAIN_GROUP_DATABASES, Topology};
use capstan_proto::wanted::{WantedRow, write_change};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const EVENTS: Key = Key::NotifyKeyspaceEvents;
/// How long the reply waits for the primaries to apply a committed value.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(20);

/// What a CONFIG SET through the gateway does.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Nothing, because every setting has its value already.
    Keep,
    /// Proposes the change of a cluster-wide setting.
    Propose(Change),
    /// Commits this value of `notify-keyspace-events` as the wanted one.
    WantEvents(String),
}

/// Replaces the values in which a node of a cluster differs from the standalone Redis that its gateway presents.
pub(super) fn pose_as_standalone(config: &Config, settings: &mut [(&'static str, String)]) {
    let gateway_port = config.gateway_port().map(|port| (Key::Port, port.to_string()));
    let fixed = [(Key::Databases, PLAIN_GROUP_DATABASES.to_string()), (Key::ClusterEnabled, "no".to_owned())];
    for (key, posed) in fixed.into_iter().chain(gateway_port) {
        for (_, value) in settings.iter_mut().filter(|(name, _)| *name == key.row().name) {
            value.clone_from(&posed);
        }
    }
}

/// Decides how the whole cluster gets the validated `changes`.
pub(super) fn decide(config: &Config, topology: &Topology, changes: Vec<Change>) -> Result<Action, SetError> {
    let mut action = Action::Keep;
    for change in changes {
        let row = change.key.row();
        let value = row.kind.show(&change.value);
        // Setting a TLS file to its present name asks for a reload, which would reach only this node.
        let is_kept =
            value == config.shown(row.key) && !row.kind.is_secret() && !row.name.starts_with("tls-");
        if row.scope == Scope::Cluster {
            action = Action::Propose(change);
        } else if row.key == EVENTS {
            check_not_overridden(config, topology, &value).map_err(|why| refused(row, why))?;
            let is_of_all_nodes = match config.wanted_value(EVENTS) {
                Some(wanted) => wanted == value,
                None => config.unsaved().iter().all(|(unsaved, _)| unsaved.key != EVENTS),
            };
            if !is_kept || !is_of_all_nodes {
                action = Action::WantEvents(value);
            }
        } else if !is_kept {
            return Err(refused(row, remedy(row)));
        }
    }
    Ok(action)
}

fn refused(row: &Row, why: String) -> SetError {
    SetError::Refused { name: row.name.to_owned(), why }
}

/// Says how to change a setting that each node has for itself.
fn remedy(row: &Row) -> String {
    match row.check_changeable_on_all_nodes() {
        Ok(()) => format!(
            "the gateway would change it on one node only: change it on all with `capstan settings set {} VALUE`, or send \
             CONFIG SET to a node's client port",
            row.name
        ),
        Err(why) => format!("only a node's client port accepts it, not the gateway: {why}"),
    }
}

/// Fails if a wanted `value` for the cluster would not apply to this node, or to some shard.
fn check_not_overridden(config: &Config, topology: &Topology, value: &str) -> Result<(), String> {
    let row = EVENTS.row();
    if let Some(place) = config.overriding_place(EVENTS, value).filter(|_| config.shown(EVENTS) != value) {
        return Err(format!(
            "{place} overrides it on this node: change or remove that, and restart the node"
        ));
    }
    let differs = |own: &String| config.try_canonical(row, own).as_deref() != Ok(value);
    let mut shards = topology.shards.values();
    match shards.find(|shard| topology.wanted.get(Some(shard.id), row.name).is_some_and(differs)) {
        Some(shard) => Err(format!(
            "shard {0} has its own value: remove that with `capstan settings unset {1} --shard {0}`",
            shard.number, row.name
        )),
        None => Ok(()),
    }
}

/// Commits `value` as the wanted `notify-keyspace-events`, and replies once the primaries have it.
pub(super) fn want_events(ctx: &mut Ctx<'_>, value: String) -> Outcome {
    let failed = |why: String| Error::Custom(refused(EVENTS.row(), why).to_string().into());
    if !ctx.within.may_wait() {
        return Err(failed("the gateway cannot change it inside a transaction".to_owned()));
    }
    let admin = ctx.core.control.admin.get().cloned();
    let admin = admin.ok_or_else(|| failed("the node has not joined its cluster yet".to_owned()))?;
    let links = Arc::clone(&ctx.core.gateway.links);
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, async move {
        let outcome = commit_and_confirm(&admin, &links, &value).await;
        Answer::without_data(
            outcome.map(|()| Some(b"+OK\r\n".to_vec())).map_err(|error| failed(error.to_string())),
        )
    }));
    Ok(())
}

async fn commit_and_confirm(admin: &Proposer, links: &Arc<Pool>, value: &str) -> Result<(), AdminError> {
    let name = EVENTS.row().name;
    let row = WantedRow { shard: None, name: name.to_owned(), value: Some(value.to_owned()) };
    admin.change(MetaRequest::Direct(Verb::Want(write_change(&[row])))).await?;
    let core = admin.core()?;
    let not_in_force = |node: &str| {
        AdminError::NotInForce(format!(
            "the cluster has stored the value, but {node} still has another: `capstan check` says why"
        ))
    };
    if core.engine.config.shown(EVENTS) != value {
        return Err(not_in_force("this node"));
    }
    // Only primaries raise the events that the gateway relays.
    let topology = core.engine.topology_snapshot();
    let primaries = topology.shards.values().filter_map(|shard| topology.nodes.get(&shard.primary));
    let mut polls = JoinSet::new();
    for node in primaries.filter(|node| !node.is_failed()) {
        let (links, id, value) = (Arc::clone(links), node.id, value.to_owned());
        let name = format!("node {}:{}", node.machine(), node.addresses.port);
        polls.spawn(async move { keeps_other_value(&links, id, &value).await.then_some(name) });
    }
    polls.join_all().await.into_iter().flatten().min().map_or(Ok(()), |node| Err(not_in_force(&node)))
}

/// Polls `node` until it has `value`, and returns whether it still has another after [`CONFIRM_TIMEOUT`]. A node that
/// does not answer gets the value with its next cluster state, as does the replica that replaces it.
async fn keeps_other_value(links: &Arc<Pool>, node: NodeId, value: &str) -> bool {
    let name = EVENTS.row().name;
    let command = format!("*3\r\n$6\r\nCONFIG\r\n$3\r\nGET\r\n${}\r\n{name}\r\n", name.len());
    let mut has_value = None;
    let polling = async {
        loop {
            let caller = Caller { on_any_node: true, ..Caller::default() };
            let response = links.call(node, caller, command.as_bytes()).await;
            has_value = response.replies.first().and_then(|reply| has_value_in(reply, value));
            if has_value == Some(true) {
                return;
            }
            tokio::time::sleep(CONFIRM_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(CONFIRM_TIMEOUT, polling).await;
    has_value == Some(false)
}

/// Returns whether the `reply` to a CONFIG GET of one setting has `value`, or `None` if it is an error.
fn has_value_in(reply: &[u8], value: &str) -> Option<bool> {
    if frames::is_error(reply) {
        return None;
    }
    Some(frames::string(frames::elements(reply).nth(1)?)? == value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_engine::config::load;

    fn node(flags: &[(&str, &str)]) -> Config {
        let base = [("meta", "a:1"), ("dir", "d"), ("gateway-port", "6380")];
        let flags = base.iter().chain(flags).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        load::load(None, |_| None, flags).expect("valid")
    }

    fn plan(config: &Config, name: &str, value: &str) -> Vec<Change> {
        config.plan(&[(name.as_bytes(), value.as_bytes())]).expect("valid")
    }

    fn set(config: &Config, name: &str, value: &str) -> Result<Action, String> {
        decide(config, &Topology::default(), plan(config, name, value)).map_err(|error| error.to_string())
    }

    #[test]
    fn get_describes_a_standalone_redis_at_the_gateway_port() {
        let config = node(&[]);
        for (name, posed) in
            [("databases", "16"), ("cluster-enabled", "no"), ("port", "6380"), ("timeout", "0")]
        {
            let mut found = config.matching([name.as_bytes()].into_iter());
            pose_as_standalone(&config, &mut found);
            assert_eq!(found, [(name, posed.to_owned())]);
        }
    }

    #[test]
    fn setting_of_one_node_is_refused_with_a_remedy_unless_it_has_the_value() {
        let config = node(&[]);
        assert_eq!(set(&config, "timeout", "0"), Ok(Action::Keep));
        let refusal = set(&config, "timeout", "5").expect_err("refused");
        assert!(refusal.contains("`capstan settings set timeout VALUE`"), "{refusal}");
        let refusal = set(&config, "cluster-announce-port", "5").expect_err("refused");
        assert!(refusal.contains("client port") && !refusal.contains("settings set"), "{refusal}");
        assert!(matches!(set(&config, "gateway-timeout", "5000"), Ok(Action::Propose(_))));
    }

    #[test]
    fn keyspace_events_are_committed_unless_all_nodes_should_have_them_already() {
        let (config, name) = (node(&[]), EVENTS.row().name);
        let canonical = config.try_canonical(EVENTS.row(), "Ex").expect("valid");
        assert_eq!(set(&config, name, ""), Ok(Action::Keep));
        assert_eq!(set(&config, name, "Ex"), Ok(Action::WantEvents(canonical.clone())));
        // CONFIG SET on the client port changes only this node.
        config.apply(plan(&config, name, "Ex"));
        assert_eq!(set(&config, name, "Ex"), Ok(Action::WantEvents(canonical.clone())));
        config.follow_wanted(&[(name.to_owned(), canonical)].into(), |_, _| Ok(()));
        assert_eq!(set(&config, name, "xE"), Ok(Action::Keep));
    }

    #[test]
    fn flag_overrides_keyspace_events() {
        let name = EVENTS.row().name;
        let config = node(&[(name, "Ex")]);
        assert_eq!(set(&config, name, "Ex"), Ok(Action::Keep));
        let refusal = set(&config, name, "KEA").expect_err("refused");
        assert!(refusal.contains("--notify-keyspace-events overrides it"), "{refusal}");
    }

    #[test]
    fn error_reply_says_nothing_about_the_value() {
        let reply = b"*2\r\n$1\r\nn\r\n$2\r\nxE\r\n";
        assert_eq!((has_value_in(reply, "xE"), has_value_in(reply, "")), (Some(true), Some(false)));
        assert_eq!(has_value_in(b"-LOADING\r\n", "xE"), None);
    }
}
