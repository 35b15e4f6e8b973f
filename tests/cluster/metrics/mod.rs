//! Tests of the metrics port with Prometheus and probes, of the alert rules and the dashboard, and of
//! redis_exporter.

mod cluster;
mod exporter;
mod node;
mod shipped;

pub(crate) use capstan_testkit::metrics::get;
use capstan_testkit::metrics::{Scrape, await_readiness, exchange};
use capstan_tests::needs::program;
