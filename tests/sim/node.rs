//! A data node of the simulation: the real core, with its control path, log and peer port.

use crate::clients;
use crate::stage::Stage;
use capstan_node::config::load;
use capstan_node::control::{self, ControlConfig};
use capstan_node::core::NodeCore;
use capstan_node::engine::run_batcher;
use capstan_node::services::peer_port;
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The port of the first node. The others have consecutive ports.
pub(crate) const FIRST_PORT: u16 = 7_001;

/// The settings that depend on the scenario, by name.
pub(crate) type Settings = [(&'static str, String)];

/// The secret of the simulated cluster.
pub(crate) fn secret() -> Secret {
    Secret::from_text("simulated").unwrap_or_default()
}

/// The client port of a node. Only the standby scenario listens on it; the peer port is counted from it.
pub(crate) fn port(node: usize) -> u16 {
    FIRST_PORT + node as u16
}

/// A core with the settings of a node, on a machine that its peers can reach.
fn core(env: &Env, machine: &str, node: usize, settings: &Settings) -> Result<Arc<NodeCore>, String> {
    let flags = [
        ("port", port(node).to_string()),
        ("dir", format!("/node-{node}")),
        // The simulated net has one address a machine, whatever it is asked for.
        ("bind", "127.0.0.1".to_owned()),
        ("cluster-announce-ip", turmoil::lookup(machine).to_string()),
    ];
    let defaults = flags.into_iter().filter(|(name, _)| settings.iter().all(|(given, _)| given != name));
    let flags = defaults.chain(settings.iter().cloned()).map(|(name, value)| (name.to_owned(), value));
    let config = load::load(None, |_| None, flags).map_err(|error| error.to_string())?;
    let core = NodeCore::new(env.clone(), config);
    // Nobody was before: the core is a new one.
    core.engine.set_port(port(node));
    core.replication.prepare(secret());
    Ok(core)
}

/// One process: runs until its control path ends or it is killed. Says why it ended.
pub(crate) async fn live(
    stage: &Stage,
    machine: &str,
    node: usize,
    settings: &Settings,
    env: Env,
    incarnation: u64,
) -> String {
    let ended = match start(machine, node, settings, &env).await {
        Ok((core, mut tasks)) => {
            stage.started(machine, node, &format!("{machine}#{incarnation}"), &core);
            let config = ControlConfig { secret: secret(), ..ControlConfig::default() };
            let dir = Arc::clone(&config.dir);
            let users = stage.shared.lock().users.clone();
            let clients = async {
                match users {
                    // A task among the node's own, so that it has its turn whenever they yield.
                    Some(users) => {
                        drop(tokio::spawn(users(stage.clone(), stage.name(machine), core.clone())).await)
                    }
                    None => clients::run(stage, machine, node, &core).await,
                }
            };
            tokio::select! {
                biased;
                result = control::run(Arc::clone(&core.control), config) => {
                    // As the server does at the end of an orderly stop.
                    let is_recorded = result.is_ok() && !stage.shared.lock().omits_stop_records;
                    if let Some(dir) = dir.get().filter(|_| is_recorded) {
                        control::ending::record_end(&core.control, dir).await;
                    }
                    result.map_or_else(|error| error.to_string(), |()| "it was stopped".to_owned())
                }
                _ = tasks.join_next() => "its log or its peer port ended".to_owned(),
                () = clients => "its clients ended".to_owned(),
            }
        }
        Err(error) => error,
    };
    stage.ended_by_itself(machine, &ended);
    ended
}

async fn start(
    machine: &str,
    node: usize,
    settings: &Settings,
    env: &Env,
) -> Result<(Arc<NodeCore>, JoinSet<()>), String> {
    let core = core(env, machine, node, settings)?;
    let mut tasks = JoinSet::new();
    let listeners =
        peer_port::bind(&core.control.services, &secret()).await.map_err(|error| error.to_string())?;
    for listener in listeners {
        tasks.spawn(peer_port::run(Arc::clone(&core.control.services), listener, secret()));
    }
    // As the server starts it.
    tasks.spawn(tokio::task::unconstrained(run_batcher(Arc::clone(&core.engine))));
    Ok((core, tasks))
}
