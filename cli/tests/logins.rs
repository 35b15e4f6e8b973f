//! Tests that a missing or wrong secret is named as such, and never as an outage.

use capstan_testkit::admin::{Admin, run};
use capstan_testkit::ports::{free_port, local};
use capstan_testkit::process::{Process, capstan, capstan_binary};
use capstan_testkit::wait::until;

#[test]
fn missing_or_wrong_secret_is_named_and_not_reported_as_an_outage() {
    let dir = tempfile::tempdir().expect("a directory");
    // Starts a meta group of one server, which has a secret of its own.
    let start = |name: &str| {
        let (secret, port) = (dir.path().join(format!("{name}.secret")), free_port().expect("a free port"));
        std::fs::write(&secret, format!("the long secret of {name}")).expect("written");
        let mut command = capstan(&["meta", "--dir", name, "--port", &port.to_string()]);
        command.arg("--secret-file").arg(&secret).current_dir(dir.path());
        let server =
            Process::logged(&mut command, dir.path().join(format!("{name}.log"))).expect("it starts");
        let binary = capstan_binary().expect("it is built");
        let admin = Admin { binary, meta: local(port).to_string(), secret: Some(secret) };
        until("the meta server serves", || admin.run(&["history"]).0 == 0);
        (server, admin)
    };
    let ((_own_server, own), (_other_server, other)) = (start("own"), start("other"));
    let down = [(); 2].map(|()| local(free_port().expect("a free port")).to_string()).join(",");

    let missing = Admin { secret: None, meta: format!("{down},{}", own.meta), ..own.clone() };
    let wrong = Admin { secret: other.secret.clone(), ..own.clone() };
    for (admin, cause) in [(missing, "requires its secret"), (wrong, "secrets differ")] {
        for line in ["status", "status --json", "status --watch", "check", "top", "nodes", "failover 1"] {
            // A subcommand that waited for its timeout would exceed the test's deadline.
            let mut command = admin.command(&Vec::from_iter(line.split(' ').chain(["--timeout=3600"])));
            let (code, _, said) = run(command.current_dir(dir.path()));
            assert!(code == 1 && said.contains(cause) && said.contains("--secret-file"), "{line}: {said}");
            for untrue in ["cannot reach", "answered", "is down", "promises", "witness"] {
                assert!(!said.contains(untrue), "{line}: {said}");
            }
        }
    }

    let one_differs = Admin { meta: format!("{},{}", other.meta, own.meta), ..own.clone() };
    assert_eq!(one_differs.json(&["status"])["meta"]["quorum"], true);
    assert_eq!(one_differs.run(&["nodes"]).0, 0);

    let outage = Admin { meta: format!("{},{down}", other.meta), ..own };
    let (code, _, said) = outage.run(&["status", "--timeout=1"]);
    assert!(code == 1 && said.contains("no meta server answered"), "{said}");
}
