//! Capstan on the test bed of real hosts ([`capstan_jepsen::hosts`]): names, wildcard binds, dead hosts and
//! new addresses.
//!
//! `tests/hosts/run` runs the tests in [`failures`] once more under real clients.
#![allow(clippy::print_stderr)] // the logs of a failed run are shown

mod addresses;
mod bed;
mod clients;
mod failures;
mod site;
mod stale_names;
