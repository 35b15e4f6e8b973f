//! Tests of clusters of real processes that lose primaries, supervisors, meta servers and links. They check
//! which node takes over, how soon, and that two nodes never serve at once (I3, I4, I10).
//!
//! The lease is short where it must expire, and very long where a test must not wait for it. Elsewhere it is
//! 5 s, so that a stall of the test machine causes no failover. All waits are on conditions, and no test is
//! retried. Timings are printed as `worst NAME MS` for `capstan-bench failovers` and `tests/repeat`.
//!
//! Each item names a mechanism, then the tests that fail without it:
//!
//! * The lease check under the lane lock: `a_primary_paused_beyond_its_lease_serves_nothing_afterwards`.
//! * The leader waits for the full lease: `a_pause_within_the_lease_changes_nothing`,
//!   `a_primary_lost_with_its_supervisor_for_good_is_replaced_when_its_lease_is_over`.
//! * A node counts down its own lease:
//!   `a_primary_cut_from_the_meta_group_is_replaced_when_its_lease_is_over`,
//!   `a_primary_cut_from_everything_is_replaced_when_its_lease_is_over`.
//! * Only an expired lease or a proved exit causes a failover:
//!   `a_primary_cut_from_its_replicas_only_goes_on`.
//! * Heartbeats do not wait for the disk:
//!   `no_client_waits_for_a_disk_that_hangs_and_status_names_whose_it_is`.
//! * The supervisor reports the exit: `a_primary_killed_under_load_is_replaced_at_once_on_its_exit_report`.
//! * The supervisor retries its report:
//!   `a_primary_that_dies_without_a_quorum_is_replaced_when_the_meta_servers_are_back`.
//! * The worker watches its control socket:
//!   `a_worker_that_loses_its_supervisor_hands_over_without_loss_and_ends`.
//! * The directory lock, which also proves an exit:
//!   `a_second_process_on_a_dir_is_refused_and_changes_nothing`,
//!   `a_primary_killed_with_its_supervisor_is_proved_dead_by_its_restart`.
//! * The proof needs the same host, boot and directory: `copied_dir_started_elsewhere_is_no_proof_of_death`.
//! * A proof of exit outlives the meta leader:
//!   `a_primary_that_dies_with_the_meta_leader_is_replaced_by_the_next_leader`.
//! * Clients are paused, not refused: `a_failover_by_command_under_load_loses_nothing_and_no_client_notices`.
//! * A primary fails over before it exits: `a_rolling_restart_by_sigterm_loses_nothing`.
//! * EXEC checks the role under the lane lock:
//!   `a_transaction_that_was_begun_before_a_failover_is_not_executed_after_it`.
//! * Replacing data invalidates WATCH: `watch_is_dirty_after_a_failover_and_failback`.
//! * Blocked clients are released when their slots leave:
//!   `a_client_blocked_on_a_list_is_told_when_its_primary_hands_over`.
//! * Each incarnation reports its own sync state: `replica_killed_during_a_full_sync_ends_up_in_sync`.
//! * A stopping primary waits for its syncing replica:
//!   `primary_stopped_during_the_full_sync_of_its_only_replica_loses_nothing`.
//! * An empty member can be promoted, with the loss recorded:
//!   `restarted_cluster_keeps_its_topology_and_reports_lost_data`.
//!
//! These tests do not notice the removal of rule `reply-under-lease` or `marker-begins-copy`, or of the state
//! machine's checks for `death-needs-proof` and `commit-ends-attempt`, because another layer does the same
//! work. Nor do they notice a planned failover that skips catching up, which takes microseconds on one host.
//! Unit tests and models cover these.
#![allow(clippy::print_stdout, clippy::print_stderr)] // prints measurements, and the logs of a failed run

mod aside;
mod client_pause;
mod cluster;
mod copies;
mod copy_states;
mod cuts;
mod data_types;
mod deaths;
mod device;
mod disk_faults;
mod disks;
mod eviction;
mod faults;
mod gateway;
mod hash_fields;
mod holders;
mod key_moves;
mod labels;
mod load;
mod marks;
mod matrix;
mod metas;
mod modern;
mod moves;
mod open;
mod overload;
mod pauses;
mod planned;
mod pubsub;
mod redis;
mod removed;
mod reshard;
mod restarts;
mod returns;
mod scripts;
mod search;
mod silence;
mod staleness;
mod standby;
mod streams;
mod strict;
mod strict_replies;
mod tracking;
mod under_way;
mod vectors;
mod waiting;
mod wired;
mod witnesses;

use capstan_tests::talk;
