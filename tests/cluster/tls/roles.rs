//! Admin roles on a running cluster: every route under every role, the subcommands, revocation, and real
//! grpcurl.

use super::{Certs, assert_says};
use capstan_io::tls::{ClientOptions, Connector};
use capstan_proto::access::Token;
use capstan_proto::env::{Env, RealRandom};
use capstan_proto::rpc::login::{self, TokenTransport};
use capstan_proto::rpc::v1::{self, admin_client::AdminClient, watch_client::WatchClient};
use capstan_tests::admin::{Admin, run};
use capstan_tests::dev::{DevCluster, Shape};
use capstan_tests::process::on_path;
use capstan_tests::wait::{LIMIT, eventually, until};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use tonic::codegen::http;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tower::ServiceExt;

const ROLES: [&str; 3] = ["viewer", "operator", "owner"];

/// A cluster with TLS, a token for each role under the role's name, and the certificate of the operator
/// `ada`.
struct Site {
    cluster: DevCluster,
    certs: Certs,
    ada: Certs,
}

impl Site {
    fn start(shards: u16, replicas: u16) -> Self {
        let cluster = DevCluster::start(Shape { shards, replicas, meta: 3 }, &["--tls"]).expect("it starts");
        let certs = Certs(cluster.dir().join("tls"));
        let ada = Certs::make(cluster.dir().join("ada"), &["--ca", &certs.file(""), "--admin", "ada"]);
        let site = Self { cluster, certs, ada };
        for role in ROLES {
            site.does("secret", &format!("access create-token {role} --role {role} -o {}", site.file(role)));
        }
        site.does("owner", "access grant-cert ada --role operator");
        in_time(async {
            for server in 0..3 {
                let mut admin = AdminClient::new(site.channel(server));
                let has_all = |reply: tonic::Response<v1::HistoryReply>| {
                    reply.get_ref().events.iter().any(|it| it.what.contains("cert:ada"))
                };
                while !admin
                    .history(with_token(&site.token("owner"), Default::default()))
                    .await
                    .is_ok_and(has_all)
                {}
            }
        });
        site
    }

    fn file(&self, token: &str) -> String {
        self.cluster.dir().join(format!("{token}.token")).display().to_string()
    }

    fn token(&self, name: &str) -> String {
        std::fs::read_to_string(self.file(name)).expect("a token").trim().to_owned()
    }

    /// A subcommand by the holder of the `secret`, by `ada`, with a `node`'s certificate, or with a token.
    fn command(&self, who: &str, line: &str) -> Command {
        let secret = self.cluster.admin.secret.clone().filter(|_| who == "secret");
        let mut command =
            Admin { secret, ..self.cluster.admin.clone() }.command(&Vec::from_iter(line.split(' ')));
        command.args(["--tls-ca-cert-file", &self.certs.file("ca.crt")]);
        match who {
            "secret" | "node" => command.args(&self.certs.flags()[..2]),
            "ada" => command.args([
                "--tls-cert-file",
                &self.ada.file("admin.crt"),
                "--tls-key-file",
                &self.ada.file("admin.key"),
            ]),
            token => command.args(["--token-file", &self.file(token)]),
        };
        command
    }

    #[track_caller]
    fn does(&self, who: &str, line: &str) -> String {
        let (code, out, errors) = run(&mut self.command(who, line));
        assert_eq!(code, 0, "{who}: {line}: {out}{errors}");
        out
    }

    #[track_caller]
    fn is_refused(&self, who: &str, line: &str, why: &str) {
        let (code, out, errors) = run(&mut self.command(who, line));
        assert_eq!(code, 1, "{who}: {line}: {out}{errors}");
        assert_says(&errors, why);
    }

    fn json(&self, who: &str, line: &str) -> Value {
        serde_json::from_str(&self.does(who, &format!("{line} --json"))).expect("JSON")
    }

    /// A standard gRPC connection to one meta server, without a client certificate.
    fn channel(&self, server: usize) -> Channel {
        let options = ClientOptions { ca: Some(self.certs.0.join("ca.crt")), ..ClientOptions::default() };
        let way = TokenTransport::Tls(Connector::new(&options).expect("a CA"));
        login::for_token(&Env::real(), &way, &self.cluster.meta()[server].to_string()).expect("an address")
    }
}

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("ASCII"));
    request
}

/// Whether a call without a message is stopped for its credential.
async fn is_stopped(channel: Channel, path: &str, token: Option<&str>) -> bool {
    let mut request = http::Request::post(path).header("content-type", "application/grpc");
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let response = channel.oneshot(request.body(tonic::body::Body::empty()).expect("a request")).await;
    let status = Status::from_header_map(response.expect("an answer").headers());
    status.is_some_and(|status| {
        matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
            || status.message().contains("cannot check this login")
    })
}

async fn walk_all_routes(site: &Site) {
    let (mut service, mut paths) = ("", vec!["/capstan.v1.Admin/Unknown".to_owned()]);
    for line in include_str!("../../../proto/capstan/v1/meta.proto").lines() {
        match Vec::from_iter(line.trim().split([' ', '(']))[..] {
            ["service", name, ..] => service = name,
            ["rpc", name, ..] => paths.push(format!("/capstan.v1.{service}/{name}")),
            _ => {}
        }
    }
    let viewer = "History Members Outcome Past PreviewAutopilot State Usage Watch WhoAmI";
    let operator =
        "ChangeMembers History Members Outcome Past PreviewAutopilot Propose Renew State Usage Watch WhoAmI";
    let owner = "ChangeMembers Credentials History Members Outcome Past PreviewAutopilot Propose Renew State Usage Watch WhoAmI";
    let strangers = [(None, ""), (Some(Token::draw(&RealRandom).reveal().to_owned()), "")];
    let known = ROLES.into_iter().map(|role| Some(site.token(role))).zip([viewer, operator, owner]);
    for (at, (token, expected)) in strangers.into_iter().chain(known).enumerate() {
        let (channel, mut open) = (site.channel(at % 3), Vec::new());
        for path in &paths {
            if !is_stopped(channel.clone(), path, token.as_deref()).await {
                open.extend(path.rsplit('/').next());
            }
        }
        open.sort_unstable();
        assert_eq!(open.join(" "), expected);
    }
}

/// Asks for a change under the name of somebody else.
async fn forge_an_author(site: &Site) {
    let setting = v1::Setting { name: "migrations-per-node".into(), value: "5".into() };
    let verb = Some(v1::Verb { verb: Some(v1::verb::Verb::SetSetting(setting)) });
    let message = v1::ProposeRequest {
        request_id: vec![7; 16].into(),
        author: "token:owner".into(),
        verb,
        obeys: None,
    };
    for server in (0..3).cycle() {
        let request = with_token(&site.token("operator"), message.clone());
        if AdminClient::new(site.channel(server))
            .propose(request)
            .await
            .is_ok_and(|reply| reply.get_ref().done)
        {
            return;
        }
    }
}

/// Asks for what the CLI never does. Without a WAL and a replica it would empty the shard.
async fn restart_a_primary(site: &Site) {
    use v1::row::Row;
    let token = site.token("operator");
    for server in (0..3).cycle() {
        let mut admin = AdminClient::new(site.channel(server));
        let asked = v1::StateRequest { linearizable: true };
        let Ok(state) = admin.state(with_token(&token, asked)).await else { continue };
        let incarnation = state.into_inner().rows.into_iter().find_map(|row| match row.row {
            Some(Row::Shard(shard)) => shard.incarnation,
            _ => None,
        });
        let process = Some(v1::renew_request::Process::Life(incarnation.expect("a primary").token));
        let asked = v1::RenewRequest { process, ..Default::default() };
        if let Ok(reply) = admin.renew(with_token(&token, asked)).await {
            return assert_says(&reply.get_ref().not_now, "fail it over first");
        }
    }
}

async fn send_large_requests(site: &Site) {
    for (role, bytes, expected) in [
        ("viewer", 4 << 10, Code::OutOfRange),
        ("operator", 4 << 10, Code::Ok),
        ("operator", 1 << 20, Code::OutOfRange),
        ("owner", 1 << 20, Code::Ok),
    ] {
        let large = v1::HistoryRequest { shard: "1".repeat(bytes), ..Default::default() };
        let answer = AdminClient::new(site.channel(0)).history(with_token(&site.token(role), large)).await;
        assert_eq!(
            answer.map_or_else(|status| status.code(), |_| Code::Ok),
            expected,
            "{role}, {bytes} bytes"
        );
    }
}

async fn revoke_under_open_streams(site: &Site) {
    let mut streams = Vec::new();
    for server in 0..3 {
        let request =
            with_token(&site.token("viewer"), v1::WatchRequest { level: u32::MAX, ..Default::default() });
        let mut stream =
            WatchClient::new(site.channel(server)).watch(request).await.expect("a stream").into_inner();
        assert!(stream.message().await.expect("an event").is_some_and(|event| event.whole));
        streams.push(stream);
    }
    site.does("owner", "access revoke-token viewer");
    for mut stream in streams {
        let end = loop {
            match stream.message().await {
                Ok(event) => assert!(event.is_some(), "it ends with a reason"),
                Err(status) => break status,
            }
        };
        assert_eq!(end.code(), Code::Unauthenticated, "{end}");
    }
}

fn in_time(step: impl Future<Output = ()>) {
    // Its worker answers pings while this thread waits for a subcommand.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(LIMIT, step).await }).expect("in time");
}

#[test]
#[ignore = "slow"]
fn roles_are_enforced_and_recorded_in_the_history() {
    let site = Site::start(2, 1);
    in_time(walk_all_routes(&site));
    assert_eq!(
        site.json("ada", "access whoami"),
        json!({"kind": "certificate", "name": "ada", "role": "operator"})
    );
    ["status", "nodes", "why 1", "topology", "meta members"]
        .iter()
        .for_each(|line| _ = site.does("viewer", line));
    until("check is content", || run(&mut site.command("viewer", "check")).0 == 0);
    site.is_refused("viewer", "failover 1", "needs the role operator, but token:viewer has the role viewer");
    site.is_refused("node", "status", "'Capstan server' has no role");
    for line in [
        "failover 1 --force",
        "settings set history-length 100",
        "access list",
        "access grant-cert ada --role owner",
    ] {
        site.is_refused("operator", line, "needs the role owner");
    }
    site.is_refused("ada", "meta members remove 3 --yes", "needs the role owner");
    let backup = format!("backup create {}", site.cluster.dir().join("backup").display());
    ["owner", "ada"].iter().for_each(|who| site.is_refused(who, &backup, "need the cluster secret"));
    in_time(restart_a_primary(&site));
    in_time(send_large_requests(&site));
    site.does("operator", "move-slots 1 2 0-9");
    until("a failover", || run(&mut site.command("ada", "failover 1")).0 == 0);
    in_time(forge_an_author(&site));

    let history = site.json("viewer", "history --limit 1000");
    let author = |what: &str| {
        let mut events = history.as_array().into_iter().flatten().rev();
        let event = events.find(|event| format!("{}{}", event["what"], event["why"]).contains(what));
        event.map(|event| (event["author_kind"].clone(), event["author"].clone())).expect(what)
    };
    assert_eq!(author("began migration"), (json!("token"), json!("operator")));
    assert_eq!(author("requested by cert:ada"), (json!("certificate"), json!("ada")));
    assert_eq!(author("migrations-per-node"), (json!("token"), json!("operator")));
    assert_eq!(author("gave token:owner").0, "secret");
    let text = site.does("viewer", "history --limit 1000");
    [" token:operator ", " cert:ada "].iter().for_each(|who| assert_says(&text, who));

    in_time(revoke_under_open_streams(&site));
    site.is_refused("viewer", "status", "not known, or was revoked");
    site.does("secret", "access revoke-cert ada");
    site.is_refused("ada", "drain 127.0.0.1", "ada");
    let listed = site.json("owner", "access list");
    assert_eq!(
        Vec::from_iter(listed.as_array().into_iter().flatten().map(|it| &it["name"])),
        ["operator", "owner"]
    );
    let logs = || String::from_iter((1..=3).map(|id| site.cluster.log(&format!("meta-{id}"))));
    for line in ["an admin login failed", "an admin request was denied"] {
        until(line, || logs().contains(line));
    }
}

/// `.ci/setup` installs it beside the newer servers.
fn grpcurl() -> Option<PathBuf> {
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    let target = target.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"));
    Some(target.join("newer/grpcurl/bin/grpcurl")).filter(|it| it.is_file()).or_else(|| on_path("grpcurl"))
}

#[test]
#[ignore = "needs grpcurl"]
fn grpcurl_calls_the_admin_service_with_a_token_and_with_a_certificate() {
    let Some(program) = grpcurl() else {
        capstan_testkit::needs::missing("grpcurl, from .ci/setup or on the PATH")
    };
    let site = Site::start(1, 0);
    let servers = Vec::from_iter(site.cluster.meta().iter().map(ToString::to_string));
    let call = |login: &[&str], data: &str, server: &str, method: &str| {
        let mut command = Command::new(&program);
        command.env("TOKEN", site.token("viewer")).args(["-cacert", &site.certs.file("ca.crt")]).args(login);
        let (_, out, errors) = run(command.args(["-d", data, server, method]));
        out + &errors
    };
    let token = ["-expand-headers", "-H", "authorization: Bearer ${TOKEN}"];
    let ada = ["-cert", &site.ada.file("admin.crt"), "-key", &site.ada.file("admin.key")];
    let node = ["-cert", &site.certs.file("server.crt"), "-key", &site.certs.file("server.key")];
    for server in &servers {
        until("it is healthy", || {
            call(&[], "{}", server, "grpc.health.v1.Health/Check").contains("\"SERVING\"")
        });
        assert_says(&call(&token, "{}", server, "capstan.v1.Admin/State"), "\"shard\"");
    }
    let first = &servers[0];
    assert_says(&call(&[], "", first, "list"), "capstan.v1.Admin");
    assert_says(&call(&ada, "{}", first, "capstan.v1.Admin/WhoAmI"), "\"role\": \"operator\"");
    assert_says(&call(&[], "{}", first, "capstan.v1.Admin/State"), "Code: Unauthenticated");
    until("a node is nobody", || {
        call(&node, "{}", first, "capstan.v1.Admin/State").contains("Code: Unauthenticated")
    });

    let change = r#"{"requestId": "MDEyMzQ1Njc4OWFiY2RlZg==", "verb": {"setSetting": {"name": "hold-limit", "value": "1500"}}}"#;
    let leader = eventually("a follower names the leader", || {
        let leads = |server: &&String| {
            call(&[], r#"{"service": "leader"}"#, server, "grpc.health.v1.Health/Check")
                .contains("\"SERVING\"")
        };
        let leader = servers.iter().find(leads)?;
        let answer = call(
            &[&ada[..], &["-v"]].concat(),
            change,
            servers.iter().find(|it| *it != leader)?,
            "capstan.v1.Admin/Propose",
        );
        let parts =
            ["Code: FailedPrecondition".to_owned(), format!("x-leader: {leader}"), format!("ask {leader}")];
        let is_named = parts.iter().all(|part| answer.contains(part));
        (is_named && call(&ada, change, leader, "capstan.v1.Admin/Propose").contains("\"done\": true"))
            .then_some(leader)
    });
    assert_says(&call(&token, change, leader, "capstan.v1.Admin/Propose"), "Code: PermissionDenied");
    assert_says(&site.does("viewer", "history --limit 5"), "1500");
    in_time(async {
        for version in ["v1", "v1alpha"] {
            // A message of two bytes: `list_services`.
            let request = http::Request::post(format!(
                "/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
            ));
            let body = tonic::body::Body::new("\0\0\0\0\x02\x3a\0".to_owned());
            let request = request.header("content-type", "application/grpc").body(body).expect("a request");
            let mut body = site.channel(0).oneshot(request).await.expect("an answer").into_body();
            let frame = std::future::poll_fn(|cx| {
                tonic::codegen::Body::poll_frame(std::pin::Pin::new(&mut body), cx)
            })
            .await;
            let data = frame.and_then(|frame| frame.ok()?.into_data().ok()).expect("a message");
            assert_says(&String::from_utf8_lossy(&data), "capstan.v1.Admin");
        }
    });
}
