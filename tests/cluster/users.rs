//! Tests of ACL users in a cluster. A change is in force on every node once it is acknowledged, survives
//! pauses, restarts and backups, and leaks no secrets.
//!
//! `CAPSTAN_ACL_ROUNDS` sets the number of changes under load. Every 25th change is made while a node is
//! paused, and takes one lease duration.

use capstan_proto::access::{Credential, Identity, Kind, Role, Token};
use capstan_proto::env::{Env, RealRandom};
use capstan_proto::rpc::login::{self, TokenTransport};
use capstan_proto::rpc::v1::{self, admin_client::AdminClient, watch_client::WatchClient};
use capstan_tests::admin::{Admin, run};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::fleet::{Fleet, meta_name};
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::{capstan, pause, signal};
use capstan_tests::talk::{Routed, Talk, ask};
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Asks until the node has a lease on its users, which a busy machine may interrupt.
fn settled(talk: &mut Talk, line: &str) -> String {
    let mut reply = String::new();
    until(line, || {
        reply = talk.ask(line);
        !reply.starts_with("-CLUSTERDOWN") && !reply.starts_with("-LOADING")
    });
    reply
}

fn logged_in(port: u16, login: &str) -> Talk {
    let mut talk = Talk::to(port);
    assert_eq!(settled(&mut talk, &format!("AUTH {login}")), "+OK", "{login} at {port}");
    talk
}

#[track_caller]
fn admin(cluster: &DevCluster, args: &[&str]) -> String {
    let (code, out, errors) = cluster.admin.run(args);
    assert_eq!(code, 0, "{args:?}: {out}{errors}");
    out + &errors
}

/// Stops the load on drop, even if an assertion fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[ignore = "slow"]
fn no_node_executes_a_forbidden_command_after_setuser_has_answered() {
    const FORBIDDEN: [&str; 4] = ["GET {a}", "SET {b} 1", "PUBLISH c m", "ECHO keyless"];
    let rounds = std::env::var("CAPSTAN_ACL_ROUNDS").map_or(20, |text| text.parse().expect("a number"));
    let cluster = DevCluster::start(Shape { shards: 3, replicas: 1, meta: 3 }, &[]).expect("a cluster");
    let ports = Vec::from_iter(cluster.nodes().iter().map(|at| at.port()));
    admin(&cluster, &["settings", "set", "cluster-node-timeout", "3000"]);
    let change = |at: usize, rules: &str| {
        assert_eq!(settled(&mut Talk::to(ports[at % ports.len()]), &format!("ACL SETUSER u {rules}")), "+OK");
    };
    change(0, "on >p ~* &* +@all");
    let mut clients = Vec::from_iter(ports.iter().map(|port| logged_in(*port, "u p")));
    clients.iter_mut().for_each(|client| assert_eq!(settled(client, "READONLY"), "+OK"));
    let (stopped, seed) = (AtomicBool::new(false), cluster.nodes()[0].to_string());
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        scope.spawn(|| {
            let mut load = Routed::of(&seed);
            (0_u64..)
                .take_while(|_| !stopped.load(Relaxed))
                .for_each(|n| _ = load.ask(&format!("INCR k{}", n % 64)));
        });
        for round in 0..rounds {
            change(round, "+@all");
            clients.iter_mut().for_each(|client| assert_eq!(settled(client, "ECHO allowed"), "allowed"));
            let victim = ports[(round + 3) % ports.len()];
            let paused = (round % 25 == 0).then(|| cluster.pid_at(victim).expect("a process"));
            paused.into_iter().for_each(pause);
            change(round + 1, "-get -set -publish -echo");
            // They wait in the paused node's socket, and are the first thing that it sees.
            clients.iter_mut().for_each(|client| FORBIDDEN.iter().for_each(|line| client.say(line)));
            paused.into_iter().for_each(|pid| signal(pid, Signal::CONT));
            for (client, port) in clients.iter_mut().zip(&ports) {
                for line in FORBIDDEN {
                    let reply = client.hear();
                    let is_refused =
                        reply.starts_with("-NOPERM") || reply.contains("not confirmed this node's ACL");
                    assert!(is_refused, "round {round}, {line} at {port}: {reply}");
                }
            }
        }
    });
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// All that the meta group tells the holder of a token, sent over loopback: State, Past, History and the
/// start of Watch.
fn told_to(cluster: &DevCluster, token: &str) -> String {
    fn with<T>(token: &str, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("ASCII"));
        request
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let asking = async {
        let channel = login::for_token(&Env::real(), &TokenTransport::Loopback, &cluster.admin.meta)
            .expect("an address");
        let (mut admin, mut watch) = (AdminClient::new(channel.clone()), WatchClient::new(channel));
        let state = admin.state(with(token, Default::default())).await?.into_inner();
        let past = admin.past(with(token, Default::default())).await?.into_inner();
        let history = admin.history(with(token, Default::default())).await?.into_inner();
        let request = with(token, v1::WatchRequest { level: u32::MAX, ..Default::default() });
        let event = watch.watch(request).await?.into_inner().message().await?;
        Ok::<_, tonic::Status>(format!("{state:?}{past:?}{history:?}{event:?}"))
    };
    runtime.block_on(asking).expect("the answers")
}

/// Creates and uses a token of each role, and an unknown one. Returns them all, and what the subcommands have
/// printed.
fn plant_tokens(cluster: &DevCluster, password_hash: &str) -> (Vec<String>, String) {
    let stranger = Admin { secret: None, ..cluster.admin.clone() };
    let (mut tokens, mut seen) = (Vec::new(), String::new());
    for role in ["viewer", "operator", "owner"] {
        let token = cluster.admin.run(&["access", "create-token", role, "--role", role]).1.trim().to_owned();
        let told = told_to(cluster, &token);
        assert_eq!(told.matches(password_hash).count(), if role == "owner" { 3 } else { 0 }, "{role}");
        let stored = Credential::asked(
            Identity::new(Kind::Token, role).expect("a name"),
            Role::Viewer,
            Token::from_text(&token).map(|token| token.hash()),
        );
        let token_hash = format!("{:?}", stored.stored().token_sha256);
        assert!(!told.contains(&token_hash[2..token_hash.len() - 1]), "{role} is told a token's hash");
        seen += &told;
        tokens.push(token);
    }
    tokens.push(Token::draw(&RealRandom).reveal().to_owned());
    for (token, code) in tokens.iter().zip([0, 0, 0, 1]) {
        for line in ["history --json", "topology --json", "apply --export", "access whoami"] {
            let mut command = stranger.command(&Vec::from_iter(line.split(' ')));
            let (exit, out, errors) = run(command.env("CAPSTAN_TOKEN", token));
            assert_eq!(exit, code, "{line}: {errors}");
            assert!(!out.contains(password_hash), "{line}");
            seen += &(out + &errors);
        }
    }
    // A token in the place of its file is not repeated either.
    seen += &run(stranger.command(&["status"]).env("CAPSTAN_TOKEN_FILE", &tokens[0])).2;
    (tokens, seen + &admin(cluster, &["access", "list", "--json"]))
}

#[test]
#[ignore = "slow"]
fn passwords_and_tokens_never_leak_and_backups_include_users() {
    let cluster = DevCluster::start(Shape { shards: 1, replicas: 1, meta: 1 }, &[]).expect("a cluster");
    let [port, other] = [0, 1].map(|at| cluster.nodes()[at].port());
    let mut client = Talk::to(port);
    assert_eq!(client.ask("CONFIG SET slowlog-log-slower-than 0 commandlog-request-larger-than 0"), "+OK");
    assert_eq!(settled(&mut client, "ACL SETUSER u on >planted-1 ~* +@all"), "+OK");
    let mut monitor = Talk::to(port);
    assert_eq!(settled(&mut monitor, "MONITOR"), "+OK");
    let lines = "ACL SETUSER u >planted-2 nonsense;ACL SETUSR u >planted-3;ACL DRYRUN u AUTH planted-4;AUTH u planted-5;\
                 HELLO 2 AUTH u planted-1;AUTH u planted-1;MIGRATE 127.0.0.1 1 none 0 1 AUTH2 u planted-6;\
                 CONFIG SET requirepass planted-7;ECHO end";
    lines.split(';').for_each(|line| _ = settled(&mut client, line));
    let mut seen = String::new();
    while !seen.contains("\"end\"") {
        seen += &monitor.hear();
    }
    for line in [
        "SLOWLOG GET -1",
        "COMMANDLOG GET -1 large-request",
        "ACL LOG",
        "ACL LIST",
        "INFO ALL",
        "CLIENT LIST",
    ] {
        seen += &settled(&mut client, line);
    }
    until("check sees the nodes differ", || cluster.admin.run(&["check"]).1.contains("requirepass differs"));
    let history = admin(&cluster, &["history"]);
    assert!(history.contains("created ACL user u"), "{history}");
    seen += &(history + &cluster.admin.run(&["check", "--json"]).1 + &cluster.output());
    let command_line = |pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let user = settled(&mut client, "ACL GETUSER u");
    let hash = user.split(' ').find(|word| word.len() == 64).expect("a hash");
    let (tokens, printed) = plant_tokens(&cluster, hash);
    let has_secret = |text: &str| text.contains("planted") || tokens.iter().any(|token| text.contains(token));
    seen += &printed;
    seen.extend(cluster.serving().into_values().map(command_line));
    assert!(!has_secret(&seen), "{seen}");

    let backup = cluster.dir().join("backup").display().to_string();
    admin(&cluster, &["backup", "create", &backup]);
    let mut with_hash = 0;
    for path in files_below(&cluster.dir()) {
        let (Ok(bytes), Ok(facts)) = (std::fs::read(&path), path.metadata()) else { continue };
        let text = String::from_utf8_lossy(&bytes);
        assert!(!has_secret(&text), "{}", path.display());
        with_hash += usize::from(text.contains(hash));
        assert!(!text.contains(hash) || facts.permissions().mode() & 0o777 == 0o600, "{}", path.display());
    }
    assert!(with_hash >= 3, "the meta server and both nodes keep it");

    assert_eq!(settled(&mut Talk::to(other), "ACL DELUSER u"), ":1");
    assert!(client.0.reply().is_err(), "its client on another node is disconnected");
    assert!(admin(&cluster, &["backup", "restore", &backup, "--yes"]).contains("keeps its ACL users"));
    assert_eq!(settled(&mut Talk::to(other), "ACL USERS"), "*1 default");
    admin(&cluster, &["backup", "restore", &backup, "--yes", "--replace"]);
    logged_in(other, "u planted-1");
}

#[test]
#[ignore = "slow"]
fn stale_file_or_restart_with_no_meta_group_grants_no_access() {
    let mut fleet = Fleet::with_secret();
    let [meta, port, new] = [(); 3].map(|()| free_port().expect("a free port"));
    fleet.start_meta_group(&[meta]);
    let start = |fleet: &mut Fleet, port: u16| {
        fleet.start_cluster_node(port, &["--user", "old on >p +@all"]);
        until("the node listens", || tell(local(port), "PING").is_ok());
    };
    start(&mut fleet, port);
    let operator = fleet.meta_admin();
    until("a cluster", || operator.run(&["create", &local(port).to_string(), "--yes"]).0 == 0);
    until("it takes the configured user", || operator.run(&["history"]).1.contains("created ACL user old"));
    let mut client = Talk::to(port);
    assert_eq!(settled(&mut client, "ACL DELUSER old"), ":1");
    assert_eq!(settled(&mut client, "ACL SETUSER default >root"), "+OK");

    start(&mut fleet, new);
    until("a new node has the users", || ask(new, "PING").starts_with("-NOAUTH"));
    assert_eq!(settled(&mut logged_in(new, "root"), "ACL USERS"), "*1 default");

    let meta_pid = fleet.running[&meta_name(1)].pid();
    pause(meta_pid);
    fleet.take_node(port).stop(Signal::INT);
    start(&mut fleet, port);
    assert!(ask(port, "PING").starts_with("-NOAUTH"));
    assert_eq!(settled(&mut Talk::to(port), "AUTH old p").split(' ').next(), Some("-WRONGPASS"));
    let mut client = logged_in(port, "root");
    assert!(settled(&mut client, "INFO server").contains("redis_version"));
    assert!(client.ask("CONFIG SET timeout 1").starts_with("-CLUSTERDOWN"));
    signal(meta_pid, Signal::CONT);
    assert_eq!(settled(&mut client, "ACL USERS"), "*1 default");
}

#[test]
#[ignore = "slow"]
fn a_cluster_whose_default_user_may_do_nothing_is_ready_after_a_restart() {
    let mut cluster = DevCluster::start(Shape { shards: 1, replicas: 0, meta: 1 }, &[]).expect("a cluster");
    let port = cluster.nodes()[0].port();
    assert_eq!(settled(&mut Talk::to(port), "ACL SETUSER default -@all"), "+OK");
    cluster.stop().expect("it stops");
    cluster.restart().expect("it is ready");
    assert!(settled(&mut Talk::to(port), "PING").starts_with("-NOPERM"));
}

/// Starts a meta server and one data node in the directory `node`. Returns the node's command and its port.
fn one_node(fleet: &mut Fleet, meta_name: &str) -> (Command, u16) {
    let [meta, port] = [(); 2].map(|()| free_port().expect("a free port"));
    let address = local(meta).to_string();
    let peers = format!("--peers=1@{address}");
    fleet.start(meta_name, &mut capstan(&["meta", "--port", &meta.to_string(), "--id=1", &peers]));
    let node = || capstan(&["node", "--port", &port.to_string(), "--meta", &address]);
    fleet.start("node", &mut node()).stop_with = Signal::INT;
    let operator = fleet.admin(address.clone());
    until("a cluster", || operator.run(&["create", &local(port).to_string(), "--yes"]).0 == 0);
    (node(), port)
}

/// Asks until the cluster has reached the feature level, and the node has confirmed.
fn set_user(talk: &mut Talk, rules: &str) {
    until(rules, || talk.ask(&format!("ACL SETUSER {rules}")) == "+OK");
}

#[test]
#[ignore = "slow"]
fn missing_users_file_refuses_clients_until_the_meta_group_answers() {
    let mut fleet = Fleet::with_secret();
    let (mut node, port) = one_node(&mut fleet, "meta");
    set_user(&mut Talk::to(port), "named-in-the-cache on");
    set_user(&mut Talk::to(port), "default >root");
    let dir = fleet.path("node");
    until("the cached state has users", || {
        let cached = std::fs::read(dir.join("cluster-state")).unwrap_or_default();
        String::from_utf8_lossy(&cached).contains("named-in-the-cache")
    });
    let meta_pid = fleet.running["meta"].pid();
    pause(meta_pid);
    fleet.take("node").stop(Signal::INT);
    std::fs::remove_file(dir.join("users")).expect("a file");
    fleet.start("node", &mut node).stop_with = Signal::INT;
    until("the node notices", || fleet.log("node").contains("the ACL users are missing"));
    until("it refuses", || {
        ask(port, "CONFIG SET timeout 1").starts_with("-LOADING This node has not received")
    });
    signal(meta_pid, Signal::CONT);
    until("it has the users", || ask(port, "PING").starts_with("-NOAUTH"));
}

#[test]
#[ignore = "slow"]
fn a_new_node_drops_the_users_that_another_cluster_left_in_its_directory() {
    let mut fleet = Fleet::with_secret();
    let mut client = Talk::to(one_node(&mut fleet, "old-meta").1);
    // The old cluster's version must stay above the new one's.
    (0..40).for_each(|n| set_user(&mut client, &format!("old on >p +@all ~{n}")));
    fleet.take("node").stop(Signal::INT);
    let dir = fleet.path("node");
    std::fs::remove_file(dir.join("identity")).expect("a file");
    // There is none without a WAL.
    let _ = std::fs::remove_dir_all(dir.join("data"));

    let port = one_node(&mut fleet, "new-meta").1;
    let mut client = Talk::to(port);
    assert_eq!(settled(&mut client, "ACL USERS"), "*1 default");
    set_user(&mut client, "default >root");
    assert!(ask(port, "PING").starts_with("-NOAUTH"));
}
