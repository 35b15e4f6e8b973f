//! Predicts what a restart would do to this node's settings, for `capstan check` and `capstan rolling-restart`.

use crate::core::NodeCore;
use capstan_io::tls::Tls;
use capstan_node_engine::config::{Config, Key, MachineStart, NextStart};
use capstan_node_engine::engine::offload::Offload;
use capstan_proto::env::RealNet;
use capstan_proto::rpc::v1;
use std::sync::Arc;

pub(super) async fn predict(core: &Arc<NodeCore>) -> Result<v1::RestartAnswer, String> {
    let shared = Arc::clone(core);
    let predicting = Offload::of(&core.engine.env).run(move || compare(&shared));
    // A node that another program embeds has no files to load.
    Ok(predicting.await.ok_or("it is shutting down")?.unwrap_or_default())
}

/// Blocking.
fn compare(core: &NodeCore) -> Option<v1::RestartAnswer> {
    let answer = core.config().load_again()?.and_then(|next| answer(core, next));
    Some(answer.unwrap_or_else(|error| v1::RestartAnswer { error, ..Default::default() }))
}

/// Blocking.
fn answer(
    core: &NodeCore,
    NextStart { config: next, machine }: NextStart,
) -> Result<v1::RestartAnswer, String> {
    validate(core, &next)?;
    let mut answer = v1::RestartAnswer {
        changes: changes(core, &next),
        undoes_password: uses_own_password(core) && core.config().would_undo_password(&next),
        excess: excess(core, &next),
        ..Default::default()
    };
    if let Some(MachineStart { config, option_changes }) = machine {
        validate(core, &config)
            .map_err(|why| format!("with the --config file of its `capstan machine`: {why}"))?;
        let further = changes(core, &config).into_iter().filter(|change| !answer.changes.contains(change));
        answer.machine_changes = option_changes.into_iter().chain(further).collect();
        answer.machine_excess = excess(core, &config).filter(|_| answer.excess.is_none());
    }
    Ok(answer)
}

fn uses_own_password(core: &NodeCore) -> bool {
    core.acl.table().cluster.password().is_none()
}

fn changes(core: &NodeCore, next: &Config) -> Vec<v1::SettingAtRestart> {
    let mut changes = core.config().changes_at_start(next, RealNet::descriptors());
    changes.retain(|change| change.name != Key::Requirepass.row().name || uses_own_password(core));
    changes
}

fn excess(core: &NodeCore, next: &Config) -> Option<v1::MemoryExcess> {
    let memory = &core.engine.memory;
    let used_bytes = (memory.counted() + memory.startup_bytes()) as u64;
    core.config()
        .excess_at_start(
            next,
            used_bytes,
            memory.growth_without_compression() as u64,
            !memory.refuses_writes(),
        )
        .filter(|_| core.engine.has_keys())
}

/// Makes the checks with which a start reads further files. Blocking.
fn validate(core: &NodeCore, next: &Config) -> Result<(), String> {
    crate::server::check_settings(next)?;
    let checked = next.tls_settings(&[]).map(|settings| match core.engine.env.net.tls() {
        Some(tls) => tls.check_replacement(&settings),
        None => Tls::check(&settings),
    });
    checked.transpose().map_err(|why| why.to_string())?;
    core.acl.read_configured(next).map(drop)
}
