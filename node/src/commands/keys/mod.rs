//! The commands for keys of any type (existence, expiry, renaming, scanning, sorting) and for whole
//! databases.

#[cfg(test)]
mod cursor_tests;
mod database;
mod encoding;
mod expire;
mod expiry_rows;
pub(crate) mod himport;
mod object;
mod protection;
#[cfg(test)]
mod protection_tests;
mod rename;
mod rows;
mod scan;
#[cfg(test)]
mod scan_tests;
mod single;
mod sort;
mod sort_rows;
#[cfg(test)]
mod sort_tests;
pub(crate) mod transfer;

pub(crate) use expiry_rows::ROWS as EXPIRY_ROWS;
pub(crate) use protection::ROWS as PROTECTION_ROWS;
pub(crate) use rename::move_replaces;
pub(crate) use rows::ROWS;
pub(crate) use scan::slots::ROWS as CLUSTERSCAN_ROWS;
pub(crate) use sort::needs_all_lanes as sort_needs_all_lanes;
pub(crate) use sort_rows::ROWS as SORT_ROWS;
