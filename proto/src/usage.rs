//! The periods and limits of usage reports, on which data nodes, meta servers and their readers agree
//! (`docs/internals/decisions/0070-usage-reports.md`).

use crate::slot::SLOTS;
use std::time::Duration;

/// The number of consecutive slots in a cell, the unit in which usage is reported for all slots.
pub const CELL_SLOTS: usize = 32;
/// The number of cells that cover all slots.
pub const CELLS: usize = SLOTS as usize / CELL_SLOTS;
/// The time that one sample of the history covers.
pub const HISTORY_STEP: Duration = Duration::from_secs(5);
/// The number of samples in a full history, which covers 15 minutes.
pub const HISTORY_SAMPLES: usize = 180;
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
/// The maximum number of nodes whose details one request may ask for.
pub const DETAILED_NODES_MAX: usize = 64;
