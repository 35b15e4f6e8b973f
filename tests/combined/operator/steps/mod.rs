//! The table of the operator's steps. Each family of steps has a file.

mod backups;
mod failovers;
mod imports;
mod open_slots;
mod pairs;
mod queues;
mod restarts;
mod rollbacks;
mod scaling;
pub(super) mod settings;

use super::cluster::Setup;
use super::run::Run;

pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) take: fn(&mut Run),
}

macro_rules! steps {
    ($($function:path,)*) => { &[$(Step { name: stringify!($function), take: $function },)*] };
}

pub(super) const STEPS: &[Step] = steps![
    open_slots::abandoned_move,
    open_slots::move_closed_by_hand,
    open_slots::migrate_times_out_at_target,
    open_slots::migrate_times_out_at_replica,
    open_slots::delete_while_migrate_waits,
    open_slots::node_dies_during_migrate,
    open_slots::source_fails_over_to_lagging_replica,
    open_slots::interrupted_repair,
    open_slots::interrupted_fix,
    open_slots::reshard,
    open_slots::interrupted_reshard,
    failovers::planned,
    failovers::interrupted,
    failovers::drain,
    failovers::slow_replica,
    failovers::forced_with_loss,
    failovers::lost_primary,
    scaling::interrupted_move,
    scaling::interrupted_rebalance,
    scaling::add_and_remove_shard,
    scaling::replace_node,
    settings::interrupted_change,
    backups::interrupted_restore,
    backups::restore_until,
    imports::target_loses_writes,
    queues::gateway_stops,
    queues::rolling_restart,
    restarts::all_killed,
    restarts::interrupted_rolling_restart,
    restarts::from_final_dumps,
    restarts::from_older_dumps,
    restarts::beside_an_unread_wal,
    rollbacks::data_node,
    rollbacks::meta_server,
    rollbacks::meta_server_and_primary,
    rollbacks::all_but_replicas,
    rollbacks::whole_cluster,
];

/// The steps for every pair. Those of other families act on the source.
const ANY_PAIR_STEPS: &[Step] = steps![
    pairs::switchover,
    pairs::interrupted_switchover,
    pairs::promotion_and_rejoin,
    pairs::standby_restarts_from_dumps,
    pairs::source_loses_too_much,
    settings::interrupted_change,
    failovers::planned,
    failovers::interrupted,
    restarts::from_final_dumps,
];

/// Returns the steps that a pair with `setup` can take. A restore or a move of slots needs room for more keys.
pub(super) fn pair_steps(setup: Setup) -> Vec<&'static Step> {
    let (has_room, moves_slots) = (!setup.is_nearly_full, !setup.is_nearly_full && !setup.is_plain);
    let tables: [(bool, &'static [Step]); 6] = [
        (true, ANY_PAIR_STEPS),
        (
            setup.has_wal,
            steps![failovers::forced_with_loss, restarts::all_killed, backups::of_a_lagging_standby,],
        ),
        (has_room, steps![backups::interrupted_restore,]),
        (has_room && setup.has_wal, steps![rollbacks::whole_cluster, backups::across_a_rejoin,]),
        (moves_slots && setup.has_wal, steps![pairs::source_scales_in_unseen,]),
        (
            moves_slots,
            steps![
                pairs::standby_fails_during_a_move,
                open_slots::abandoned_move,
                open_slots::reshard,
                scaling::interrupted_move,
                scaling::add_and_remove_shard,
            ],
        ),
    ];
    tables.into_iter().filter(|(suits, _)| *suits).flat_map(|(_, table)| table).collect()
}
