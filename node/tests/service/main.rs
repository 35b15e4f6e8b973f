//! Tests of a node that runs in the test's process. This file has those of INFO, CONFIG, CLIENT, COMMAND,
//! AUTH, limits, start and stop.

mod abandoned;
mod aggregations;
mod blocked_samples;
mod blocking;
mod cluster_of_one;
mod disk;
mod dumps;
mod events;
mod eviction;
mod gated;
mod held;
mod kill;
mod labels;
mod latency;
mod metrics_port;
mod modules;
mod monitor;
mod patterns;
mod pause;
mod redis_8;
mod search;
mod search_load;
mod search_options;
mod search_profile;
mod standby;
mod wire;

use wire::{Client, Node, Parts, Value, settings, wait_until};

const PREFIX: &str = "ERR CONFIG SET failed (possibly related to argument";

#[test]
fn info_has_what_redis_exporter_redis_py_and_redis_cli_read() {
    let node = Node::start(&[]);
    let mut client = node.client();
    let fields = client.info("");
    let field = |name: &str| fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str());
    assert_eq!(field("redis_version"), Some("7.2.4"));
    assert_eq!(field("cluster_enabled"), Some("1"));
    assert_eq!(field("redis_mode"), Some("cluster"));
    assert_eq!(field("role"), Some("master"));
    assert_eq!(field("loading"), Some("0"));
    assert_eq!(field("tcp_port"), Some(node.address.port().to_string().as_str()));
    assert_eq!(field("db0"), None, "an empty node says nothing about its databases");
    for number in [
        "uptime_in_seconds",
        "process_id",
        "connected_clients",
        "blocked_clients",
        "maxclients",
        "used_memory",
        "used_memory_rss",
        "used_memory_peak",
        "maxmemory",
        "total_system_memory",
        "total_connections_received",
        "total_commands_processed",
        "instantaneous_ops_per_sec",
        "total_net_input_bytes",
        "total_net_output_bytes",
        "rejected_connections",
        "expired_keys",
        "evicted_keys",
        "keyspace_hits",
        "keyspace_misses",
        "connected_slaves",
        "master_repl_offset",
        "used_cpu_sys",
        "used_cpu_user",
        "mem_fragmentation_ratio",
    ] {
        let value = field(number).unwrap_or_else(|| panic!("INFO has no {number}"));
        assert!(value.parse::<f64>().is_ok(), "{number} is {value}");
    }
    assert!(field("used_memory_rss").and_then(|rss| rss.parse().ok()).is_some_and(|rss: u64| rss > 1 << 20));
}

#[test]
fn keyspace_and_commandstats_track_commands() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("SET a 1");
    client.ok("SET b 1 EX 1000");
    client.ask("GET a");
    client.ask("GET nothing");
    let db0 = client.info_field("db0");
    let average_ttl = db0.strip_prefix("keys=2,expires=1,avg_ttl=").and_then(|ms| ms.parse::<u64>().ok());
    assert!(average_ttl.is_some_and(|ms| (900_000..=1_000_000).contains(&ms)), "{db0}");
    assert_eq!(
        (client.info_field("keyspace_hits"), client.info_field("keyspace_misses")),
        ("1".into(), "1".into())
    );
    assert!(client.info_field("cmdstat_set").starts_with("calls=2,"));
    client.error("NOSUCHCOMMAND");
    client.error("GET");
    assert_eq!(client.info_field("errorstat_ERR"), "count=2");
    assert!(client.info_field("cmdstat_get").contains("rejected_calls=1"));
    client.ok("CONFIG RESETSTAT");
    assert_eq!(client.info_field("keyspace_hits"), "0");
    assert!(!client.info("commandstats").iter().any(|(name, _)| name == "cmdstat_set"));
}

#[test]
fn config_is_set_read_and_written_to_its_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("capstan.toml");
    std::fs::write(&path, "# mine\nmaxmemory = '1mb' # small\n").expect("written");
    let config = settings(&[("maxmemory", "1mb")]);
    config.set_file(&path);
    let node = Node::with(config);
    let mut client = node.client();
    client.ok("CONFIG SET maxmemory 2gb timeout 100");
    assert_eq!(client.ask("CONFIG GET maxmemory").texts(), ["maxmemory", "2147483648"]);
    assert_eq!(client.ask("CONFIG GET time* nothing MAXMEMORY").pairs().len(), 2);
    client.ok("CONFIG REWRITE");
    let text = std::fs::read_to_string(&path).expect("read");
    assert_eq!(text, "# mine\nmaxmemory = 2147483648 # small\ntimeout = 100\n");
    assert_eq!(client.ask("CONFIG GET save").texts(), ["save", ""]);
    assert_eq!(client.ask("CONFIG GET appendonly").texts(), ["appendonly", "no"]);
}

#[test]
fn config_errors_are_those_of_redis() {
    let node = Node::start(&[]);
    let mut client = node.client();
    for (command, want) in [
        ("CONFIG SET foo 1", "ERR Unknown option or number of arguments for CONFIG SET - 'foo'".to_owned()),
        ("CONFIG SET maxmemory abc", format!("{PREFIX} 'maxmemory') - argument must be a memory value")),
        (
            "CONFIG SET maxclients 0",
            format!("{PREFIX} 'maxclients') - argument must be between 1 and 4294967295 inclusive"),
        ),
        ("CONFIG SET timeout 5 timeout 6", format!("{PREFIX} 'timeout') - duplicate parameter")),
        ("CONFIG SET databases 3", format!("{PREFIX} 'databases') - can't set immutable config")),
        ("CONFIG SET timeout", "ERR wrong number of arguments for 'config|set' command".into()),
        ("CONFIG SET timeout 1 port", "ERR syntax error".into()),
        ("CONFIG REWRITE", "ERR The server is running without a config file".into()),
        ("CONFIG GET", "ERR wrong number of arguments for 'config|get' command".into()),
        ("CONFIG foo", "ERR unknown subcommand 'foo'. Try CONFIG HELP.".into()),
    ] {
        assert_eq!(client.error(command), want, "{command}");
    }
    assert_eq!(client.ask("CONFIG GET timeout").texts(), ["timeout", "0"], "nothing was changed");
    client.ok("CONFIG SET cluster-node-timeout 100");
    assert_eq!(client.ask("CONFIG GET cluster-node-timeout").texts(), ["cluster-node-timeout", "1000"]);
}

#[test]
fn a_client_is_listed_named_and_killed() {
    let node = Node::start(&[]);
    let (mut a, mut b) = (node.client(), node.client());
    a.ok("CLIENT SETNAME alpha");
    a.ok("CLIENT SETINFO LIB-NAME test");
    b.ok("CLIENT SETNAME beta");
    assert_eq!(a.ask("CLIENT GETNAME").string(), "alpha");
    let list = a.ask("CLIENT LIST").string();
    assert_eq!(list.lines().count(), 2);
    let own = list.lines().find(|line| line.contains(" name=alpha ")).expect("listed");
    assert!(own.contains(" lib-name=test ") && own.contains(" cmd=client|list "), "{own}");
    let id = b.ask("CLIENT ID").string();
    assert_eq!(a.ask(&format!("CLIENT LIST ID {id}")).string().lines().count(), 1);
    assert!(a.ask("CLIENT INFO").string().starts_with("id="));
    assert_eq!(a.ask(&format!("CLIENT KILL ID {id}")), Value::Integer(1));
    assert!(b.is_closed());
    assert_eq!(a.ask(&format!("CLIENT KILL ID {id}")), Value::Integer(0));
    let mut c = node.client();
    c.ask("PING");
    let address = c.0.stream.local_addr().expect("an address").to_string();
    a.ok(&format!("CLIENT KILL {address}"));
    assert!(c.is_closed());
    assert_eq!(a.error("CLIENT KILL 1.2.3.4:5"), "ERR No such client");
    assert_eq!(a.ask("CLIENT KILL TYPE normal SKIPME no"), Value::Integer(1), "killed, but answered");
    assert!(a.is_closed());
}

#[test]
fn client_reply_is_refused_inside_multi() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("MULTI");
    assert_eq!(
        client.error("CLIENT REPLY OFF"),
        "ERR Command 'client|reply' not allowed inside a transaction"
    );
    assert!(client.error("EXEC").starts_with("EXECABORT"));
    assert_eq!(client.ask("PING shown").string(), "shown");
}

#[test]
fn client_reply_off_and_skip_hold_answers_back() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.send("CLIENT REPLY SKIP");
    client.send("PING skipped");
    assert_eq!(client.ask("PING shown").string(), "shown");
    client.send("CLIENT REPLY OFF");
    client.send("PING hidden");
    client.ok("CLIENT REPLY ON");
    assert_eq!(
        client.error("CLIENT MAINT_NOTIFICATIONS ON"),
        "ERR maintenance notifications are pushes of RESP3: say HELLO 3 first"
    );
}

#[test]
fn clients_beyond_maxclients_get_an_error_and_are_closed() {
    let node = Node::start(&[("maxclients", "2")]);
    let (mut a, mut b) = (node.client(), node.client());
    a.ask("PING");
    b.ask("PING");
    let mut refused = node.client();
    assert_eq!(refused.read(), Ok(Value::Error("ERR max number of clients reached".into())));
    assert!(refused.is_closed());
    assert_eq!(a.info_field("rejected_connections"), "1");
    drop(b);
    wait_until("the place is free", || node.core.clients.count() == 1);
    assert_eq!(node.client().ask("PING").string(), "PONG");
}

#[test]
fn an_idle_client_is_closed_and_a_busy_one_is_not() {
    let node = Node::start(&[("timeout", "1")]);
    let (mut idle, mut busy) = (node.client(), node.client());
    idle.ask("PING");
    wait_until("the idle one is closed", || {
        busy.ask("PING");
        node.core.clients.count() == 1
    });
    assert!(idle.is_closed());
    assert_eq!(busy.ask("PING").string(), "PONG");
}

#[test]
fn above_maxmemory_writes_are_refused_and_reads_and_deletes_are_not() {
    let node = Node::start(&[]);
    let mut client = node.client();
    let value = vec![b'x'; 100_000];
    for i in 0..40 {
        client.ask_args(&[b"SET", format!("key{i}").as_bytes(), &value]);
    }
    client.ok("CONFIG SET maxmemory 3mb");
    assert_eq!(
        client.ask_args(&[b"SET", b"more", &value]),
        Value::Error("OOM command not allowed when used memory > 'maxmemory'.".into())
    );
    assert_eq!(client.ask("GET key0"), Value::Bulk(value.clone().into()));
    (0..30).for_each(|i| assert_eq!(client.ask(&format!("DEL key{i}")), Value::Integer(1)));
    wait_until("writes are taken again", || client.ask("SET more 1") == Value::Simple("OK".into()));
}

#[test]
fn a_client_that_never_reads_is_cut_off_at_its_output_limit() {
    let node = Node::start(&[("client-output-buffer-limit", "normal 1mb 0 0")]);
    let mut client = node.client();
    let value = vec![b'x'; 512 * 1024];
    client.ask_args(&[b"SET", b"big", &value]);
    client.ask_args(&[b"SET", b"huge", &vec![b'y'; 20 << 20]]);
    let mut greedy = node.client();
    greedy.send("GET huge");
    wait_until("it is cut off", || client.info_field("client_output_buffer_limit_disconnections") == "1");
    wait_until("it is gone", || node.core.clients.count() == 1);
    assert_eq!(client.ask("GET big"), Value::Bulk(value.into()), "others are served");
}

#[test]
fn a_request_beyond_its_limit_is_cut_off() {
    let node = Node::start(&[("client-query-buffer-limit", "1mb")]);
    let mut client = node.client();
    client.0.send(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$4000000\r\n").expect("sent");
    let piece = vec![b'x'; 64 * 1024];
    // It may be closed before everything is sent.
    let _ = (0..64).try_for_each(|_| client.0.send(&piece));
    assert!(client.is_closed());
    let mut other = node.client();
    wait_until("it is counted", || other.info_field("client_query_buffer_limit_disconnections") == "1");
}

#[test]
fn requirepass_refuses_commands_before_auth() {
    let node = Node::start(&[("requirepass", "secret")]);
    let mut client = node.client();
    assert_eq!(client.error("GET a"), "NOAUTH Authentication required.");
    assert_eq!(client.error("AUTH wrong"), "WRONGPASS invalid username-password pair or user is disabled.");
    assert!(
        client
            .error("HELLO 3")
            .starts_with("NOAUTH HELLO must be called with the client already authenticated")
    );
    assert!(client.error("AUTH other secret").starts_with("WRONGPASS"));
    client.ok("AUTH secret");
    assert_eq!(client.ask("GET a"), Value::Null);
    assert_eq!(client.ask("RESET").string(), "RESET");
    assert_eq!(client.error("GET a"), "NOAUTH Authentication required.");
    let hello = client.ask("HELLO 3 AUTH default secret SETNAME me");
    assert_eq!((hello.get("proto"), hello.get("version").string()), (Value::Integer(3), "7.2.4".into()));
    assert_eq!((hello.get("mode").string(), hello.get("role").string()), ("cluster".into(), "master".into()));
    assert_eq!(client.ask("CLIENT GETNAME").string(), "me");
    assert_eq!(client.ask("GET a"), Value::Null);
    client.ok("CONFIG SET requirepass other");
    assert_eq!(client.ask("PING").string(), "PONG", "who is in stays in");
    assert!(node.client().error("AUTH secret").starts_with("WRONGPASS"));
}

#[test]
fn hello_and_info_report_the_announced_version() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("CONFIG SET announced-redis-version 8.10.1");
    assert_eq!(client.ask("HELLO").get("version").string(), "8.10.1");
    assert!(client.info("server").contains(&("redis_version".into(), "8.10.1".into())));
    assert!(client.error("CONFIG SET announced-redis-version 8.8").contains("must be a version"));
}

#[test]
fn without_a_password_auth_fails_and_hello_succeeds() {
    let node = Node::start(&[]);
    let mut client = node.client();
    assert!(client.error("AUTH x").starts_with("ERR AUTH <password> called without any password configured"));
    client.ok("AUTH default anything");
    assert_eq!(client.error("HELLO 9"), "NOPROTO unsupported protocol version");
    assert_eq!(client.error("HELLO x"), "ERR Protocol version is not an integer or out of range");
    assert_eq!(client.error("HELLO 3 FOO"), "ERR Syntax error in HELLO option 'FOO'");
    assert_eq!(client.ask("HELLO").get("proto"), Value::Integer(2));
    client.ok("SELECT 15");
    assert_eq!(client.error("SELECT 16"), "ERR DB index is out of range");
    assert_eq!(client.error("SELECT x"), "ERR value is not an integer or out of range");
    assert_eq!(client.ask("ROLE").list()[0].string(), "master");
    assert_eq!(client.ask("TIME").list().len(), 2);
    client.ok("QUIT");
    assert!(client.is_closed());
}

#[test]
fn command_info_and_docs_cover_every_command() {
    let node = Node::start(&[]);
    for protocol in ["2", "3"] {
        let mut client = node.client();
        client.ask(&format!("HELLO {protocol}"));
        let all = client.ask("COMMAND");
        assert_eq!(Value::Integer(all.list().len() as i64), client.ask("COMMAND COUNT"));
        for entry in all.list() {
            assert_eq!(entry.list().len(), 10, "{entry:?}");
            entry.list()[9].list().iter().for_each(|sub| assert_eq!(sub.list().len(), 10));
        }
        let docs = client.ask("COMMAND DOCS");
        assert_eq!(docs.pairs().len(), all.list().len());
        for (name, doc) in docs.pairs() {
            assert!(!doc.get("summary").string().is_empty(), "{}", name.string());
        }
    }
    let mut client = node.client();
    let info = client.ask("COMMAND INFO get nothing client|kill");
    assert_eq!(info.list()[0].list()[..6].len(), 6);
    assert_eq!(info.list()[1], Value::Null);
    assert_eq!(info.list()[2].list()[0].string(), "client|kill");
    assert!(client.ask("COMMAND LIST FILTERBY PATTERN cli*").texts().contains(&"client|kill".into()));
    assert!(client.ask("COMMAND LIST FILTERBY ACLCAT string").texts().contains(&"get".into()));
    assert_eq!(client.ask("COMMAND GETKEYS DEL a b").texts(), ["a", "b"]);
    assert_eq!(client.error("COMMAND GETKEYS PING"), "ERR The command has no key arguments");
    assert_eq!(client.error("COMMAND GETKEYS nothing a"), "ERR Invalid command specified");
    assert!(client.ask("COMMAND HELP").texts()[0].starts_with("COMMAND <subcommand>"));
}

#[test]
fn shutdown_ends_the_node_after_the_replies_have_left() {
    let mut node = Node::start(&[]);
    let mut other = node.client();
    other.ask("PING");
    let mut client = node.client();
    assert!(client.error("SHUTDOWN SAVE").starts_with("ERR SAVE is not possible"));
    assert_eq!(client.error("SHUTDOWN ABORT"), "ERR No shutdown in progress.");
    assert_eq!(client.error("SHUTDOWN SAVE NOSAVE"), "ERR syntax error");
    client.send("SET a 1");
    client.send("SHUTDOWN NOSAVE");
    assert_eq!(client.read(), Ok(Value::Simple("OK".into())));
    assert!(client.is_closed() && other.is_closed());
    node.ended().expect("a clean end");
    assert!(std::net::TcpStream::connect(node.address).is_err());
}

#[test]
fn a_stop_closes_every_client_and_frees_the_port() {
    let mut node = Node::start(&[]);
    let mut clients: Vec<Client> = (0..20).map(|_| node.client()).collect();
    clients.iter_mut().for_each(|client| drop(client.ask("PING")));
    node.stop().expect("a clean end");
    assert!(clients.iter_mut().all(Client::is_closed));
    let port = node.address.port().to_string();
    assert_eq!(Node::start(&[("port", &port)]).client().ask("PING").string(), "PONG");
}

#[test]
fn a_node_that_cannot_start_says_why() {
    use capstan_node::server::{NodeConfig, Server};
    use capstan_proto::env::Env;
    let dir = tempfile::tempdir().expect("a directory");
    let directory = dir.path().to_str().expect("utf-8");
    let node = Node::start(&[("dir", directory)]);
    let port = node.address.port().to_string();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let fails = |flags: &[(&str, &str)]| {
        let config = NodeConfig { settings: settings(flags), ..NodeConfig::default() };
        let started = runtime.block_on(Server::bind(Env::real(), config));
        started.err().expect("refused").to_string()
    };
    assert!(fails(&[("port", &port)]).contains("is in use: another server listens there"));
    assert!(fails(&[("dir", directory)]).contains("in use by another process"));
    assert!(fails(&[("bind", "192.0.2.1"), ("requirepass", "x")]).contains("is not an address of this host"));
    assert!(fails(&[("bind", "no.such.host.invalid"), ("requirepass", "x")]).contains("cannot be resolved"));
}

/// A web page can make a browser send these bytes, followed by commands, to a server on the same machine.
#[test]
fn http_request_closes_the_connection_and_executes_nothing() {
    let node = Node::start(&[]);
    for head in ["POST / HTTP/1.1\r\n", "post /x HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n"] {
        let mut page = node.client();
        page.0.send(format!("{head}\r\nSET written yes\r\n").as_bytes()).expect("sent");
        assert!(page.is_closed());
    }
    assert_eq!(node.client().ask("GET written"), Value::Null);
}

#[test]
fn an_expiry_is_never_shown_longer_than_it_was_asked_for() {
    use capstan_proto::env::{Clock, RealClock};
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("SET k v");
    for _ in 0..200 {
        let wanted = RealClock.wall().0 + 10_000;
        client.ask(&format!("GETEX k PXAT {wanted}"));
        let Value::Integer(left) = client.ask("PTTL k") else { panic!("no number") };
        assert!(left <= 10_000, "{left} ms are left of 10000");
    }
}

#[test]
fn each_command_is_counted_once_and_errors_in_a_transaction_by_their_code() {
    let node = Node::start(&[]);
    let mut client = node.client();
    let processed = |client: &mut Client| client.info_field("total_commands_processed").parse::<u64>();
    let before = processed(&mut client).expect("a number");
    (0..10).for_each(|_| drop(client.ask("KEYS *")));
    assert_eq!(processed(&mut client), Ok(before + 11), "ten long commands, and INFO");
    client.ok("SET k v");
    client.ok("MULTI");
    client.ask("LPUSH k v");
    assert_eq!(client.ask("EXEC").list().len(), 1);
    assert_eq!(client.info_field("errorstat_WRONGTYPE"), "count=1");
}

#[test]
fn standalone_node_enforces_min_replicas_to_write() {
    let node = Node::start(&[]);
    let mut client = node.client();
    let get = client.ask("CONFIG GET min-replicas-*");
    assert_eq!(
        (get.get("min-replicas-to-write").string(), get.get("min-replicas-max-lag").string()),
        ("0".into(), "10".into())
    );
    client.ok("CONFIG SET min-slaves-to-write 1");
    let refused = Value::Error("NOREPLICAS Not enough good replicas to write.".into());
    wait_until("writes are refused", || client.ask("SET k v") == refused);
    client.ok("CONFIG SET min-replicas-to-write 0");
    wait_until("and taken again", || client.ask("SET k v") == Value::Simple("OK".into()));
}

#[test]
fn slow_commands_are_remembered_alone_in_a_pipeline_and_in_a_transaction() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("CONFIG SET slowlog-log-slower-than 0");
    client.ok("CLIENT SETNAME me");
    client.ok("SLOWLOG RESET");
    client.ok("SET k v");
    client.ok("MULTI");
    client.ask("GET k");
    client.ask("EXEC");
    client.ask("KEYS *");
    client.ok("CONFIG SET slowlog-log-slower-than -1");
    let newest = client.ask("SLOWLOG GET -1");
    let commands: Vec<String> = newest.list().iter().map(|entry| entry.list()[3].texts().join(" ")).collect();
    let want = ["KEYS *", "GET k", "MULTI", "SET k v", "SLOWLOG RESET"];
    assert_eq!(commands, want);
    assert!(newest.list().iter().all(|entry| entry.list()[5].string() == "me"));
    assert_eq!(client.ask("SLOWLOG LEN"), Value::Integer(5));
}
