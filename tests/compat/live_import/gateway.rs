//! Imports several databases through a gateway port, and copies them out again.

use super::{CUTOVER, Job, ask, redis, run};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::ports::{free_ports, local};
use capstan_tests::wait::until;
use rustix::process::Signal;

#[test]
#[ignore = "needs Redis"]
fn all_databases_arrive_through_a_gateway_and_leave_through_it() {
    let source = redis(&[]);
    let (shape, port) = (Shape { shards: 2, replicas: 0, meta: 1 }, free_ports(&[0, 1]).expect("ports"));
    let cluster = DevCluster::start(shape, &["--gateway-port", &port.to_string()]).expect("a cluster");
    let (node, gateway) = (cluster.nodes()[0], local(port));
    run(&source, "MSET a 1 b 2 c 3; SELECT 1; MSET a 4 x 5; SELECT 15; RPUSH jobs one two");
    Job::new(source.address(), node).refused(&["--once"], &format!("its gateway port, {port}"));

    let job = Job::new(source.address(), gateway);
    let mut import = job.start(&[]);
    import.event("in_sync", "");
    run(&source, "SELECT 1; DEL x; SELECT 2; SET a 6");
    until("the new database arrives", || ask(gateway, "INFO keyspace").contains("db2:"));
    import.0.stop(Signal::TERM);
    job.import(&CUTOVER);
    assert_eq!(job.compare(&[], 0)["target_keys"], 6);

    let copy = redis(&[]);
    Job::new(node, copy.address()).refused(&["--once"], "on its client port");
    let back = Job::new(gateway, copy.address());
    back.refused(&[], "is a gateway");
    back.import(&["--once"]);
    assert_eq!(back.compare(&[], 0)["target_keys"], 6);
    Job::new(gateway, cluster.nodes()[1]).refused(&["--once", "--db", "0"], "the same server or cluster");
}
