//! The periods and limits of usage reports, on which data nodes, meta servers and their readers agree.
//! `meta/src/usage.rs` explains the design.

use crate::slot::SLOTS;
use std::time::Duration;

/// The number of consecutive slots in a range, the unit in which usage is reported for all slots.
pub const RANGE_SLOTS: usize = 32;
/// The number of ranges that cover all slots.
pub const SLOT_RANGES: usize = SLOTS as usize / RANGE_SLOTS;
/// The time that one sample covers.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples that are kept of a node, which cover 15 minutes.
pub const SAMPLES_MAX: usize = 180;
/// The number of samples that a reply has for a node whose details were not requested.
pub const RECENT_SAMPLES: usize = 3;
/// The maximum number of hot slots in a report.
pub const HOT_SLOTS_MAX: usize = 8;
/// The maximum number of slow commands in a report.
pub const SLOW_COMMANDS_MAX: usize = 10;
/// The maximum number of arguments of a slow command, including its name.
pub const SLOW_ARGS_MAX: usize = 6;
/// The maximum length in bytes of such an argument, and of the client's address.
pub const SLOW_TEXT_BYTES_MAX: usize = 80;
/// The maximum number of settings in a report, and the maximum length in bytes of each value.
pub const REPORTED_SETTINGS_MAX: usize = 64;
pub const SETTING_BYTES_MAX: usize = 256;
/// The maximum number of nodes whose details one request may ask for.
pub const DETAILED_NODES_MAX: usize = 64;
/// The maximum number of search indexes in a report.
pub const REPORTED_INDEXES_MAX: usize = 32;
/// The time for which a timeout or an unknown outcome of the gateway counts as recent.
pub const RECENT_FAILURES_WINDOW: Duration = Duration::from_secs(300);
