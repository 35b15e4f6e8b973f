//! Compares ACL users with Redis: seeded rules and commands, and the effect of a change on connected clients.
//!
//! Redis 8.8 formats rules and errors as 7.2 does, so its replies must match byte for byte. With Debian's
//! 7.0, only the decisions are compared. `COMPAT_SEED=n COMPAT_STEPS=n` replays a run.

use crate::pair::{Both, Pair, Protocol, show};
use capstan_proto::env::{Random, RealRandom};
use capstan_tests::newer::Newer;
use capstan_tests::process::{Server, capstan_node};
use capstan_tests::talk::Talk;
use capstan_tests::wait::until;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::os::unix::fs::PermissionsExt;

const STEPS: u64 = 500;

const RULES: &str = "on off nopass resetpass >a >b <a #abc reset clearselectors skip-sanitize-payload sanitize-payload \
    !ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb ( ) (+get ~b*) (on) () nonsense";
const SELECTOR_RULES: &str = "~* allkeys resetkeys resetkeys ~a* ~b? ~[ac]1 ~c1 %R~a* %W~a* %r~b* %W~b* %RW~c* %WR~* %R~* \
    %X~a &* allchannels resetchannels resetchannels &a* &b1 &b? +@all +@all -@all allcommands nocommands +@read -@read +@write \
    -@write +@string -@string +@list +@keyspace -@keyspace +@pubsub -@pubsub +@admin -@dangerous +@fast -@slow +@slow \
    +@connection +@transaction +@scripting +@blocking +@nope +get -get +SET -set +del +copy +eval +config -config \
    +config|get -config|get -config|set +client|id -client +select|0 +select -select +object|encoding +nope +config|nope \
    -select|0 +get|a1 +config|get|x +select|";
/// Commands that are executed as well as checked with ACL DRYRUN. `K` stands for a key or a channel.
const RUN: &str = "GET K,SET K 1,SET K 2 GET,STRLEN K,APPEND K 1,DEL K K,EXISTS K K,COPY K K REPLACE,MSET K 1 K 2,MGET K K,\
    GETDEL K,TYPE K,PERSIST K,SETNX K 1,BITOP OR K K K,BITFIELD K GET u8 0,PUBLISH K m,SPUBLISH K m,PING";
const DRY: &str = "SELECT 0,SELECT 1,CONFIG GET x,CONFIG SET x y,CLIENT ID,CLIENT KILL x,OBJECT ENCODING K,LPUSH K x,\
    BLPOP K K 0,LMOVE K K LEFT LEFT,ZUNIONSTORE K 2 K K,SORT K STORE K,EVAL x 2 K K,EVAL_RO x 1 K,FCALL f 1 K,WATCH K,\
    XREAD STREAMS K K 0 0,MIGRATE h 1 K 0 1,RENAME K K,SUBSCRIBE K K,SSUBSCRIBE K,PSUBSCRIBE a*,PSUBSCRIBE a1* b?,\
    UNSUBSCRIBE K,SUNSUBSCRIBE K,FLUSHALL,KEYS *,MONITOR,SYNC,AUTH x,RESET,MULTI,ACL WHOAMI,ACL LIST,COMMAND,COMMAND COUNT";

fn pick<'a>(rng: &mut SmallRng, all: &'a str, separator: char) -> &'a str {
    let all = Vec::from_iter(all.split(separator));
    all[rng.random_range(0..all.len())]
}

fn rule(rng: &mut SmallRng) -> String {
    match rng.random_range(0..10) {
        0 | 1 => pick(rng, RULES, ' ').to_owned(),
        2 => format!("({})", [(); 3].map(|()| pick(rng, SELECTOR_RULES, ' ')).join(" ")),
        _ => pick(rng, SELECTOR_RULES, ' ').to_owned(),
    }
}

fn command(rng: &mut SmallRng, all: &'static str) -> Vec<&'static str> {
    let words = pick(rng, all, ',').split(' ');
    words.map(|word| if word == "K" { pick(rng, "a1 a2 b1 b22 c1 d", ' ') } else { word }).collect()
}

/// What a refusal is about, in either version's words; any other reply as it is.
fn decision(reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply).to_lowercase();
    let about = ["to run", "channel", "key"].into_iter().find(|word| text.contains(word));
    about.filter(|_| text.contains("no permissions")).map_or(text.clone(), str::to_owned)
}

fn run_seeded(pair: &Pair, is_exact: bool) {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seed = number("COMPAT_SEED").unwrap_or_else(|| RealRandom.u64());
    println!("replay: COMPAT_SEED={seed}");
    let mut rng = SmallRng::seed_from_u64(seed);
    let (mut admin, mut client) = (pair.connect(Protocol::Resp3), pair.connect(Protocol::Resp2));
    let mut refusals = 0;
    let mut same = |both: &mut Both, words: &[&str]| {
        let replies = both.ask(words);
        let shown = |reply: &[u8]| if is_exact { reply.escape_ascii().to_string() } else { decision(reply) };
        assert_eq!(shown(&replies.capstan), shown(&replies.redis), "seed {seed}: {}", show(words));
        refusals += usize::from(replies.capstan.starts_with(b"-NOPERM"));
    };
    same(&mut admin, &["ACL", "SETUSER", "u", "on", "nopass"]);
    same(&mut client, &["AUTH", "u", "x"]);
    let steps = number("COMPAT_STEPS").unwrap_or(STEPS);
    for _ in 0..steps {
        let rules = Vec::from_iter((0..rng.random_range(1..4)).map(|_| rule(&mut rng)));
        // Redis 7.0 forgets an open selector when another word opens one.
        if !is_exact && rules.iter().rev().skip(1).any(|rule| rule.starts_with('(') && !rule.ends_with(')')) {
            continue;
        }
        let rules = rules.iter().map(String::as_str);
        same(&mut admin, &Vec::from_iter(["ACL", "SETUSER", "u"].into_iter().chain(rules)));
        if is_exact {
            same(&mut admin, &["ACL", "GETUSER", "u"]);
            same(&mut admin, &["ACL", "LIST"]);
        }
        same(&mut admin, &[vec!["ACL", "DRYRUN", "u"], command(&mut rng, DRY)].concat());
        same(&mut admin, &[vec!["ACL", "DRYRUN", "u"], command(&mut rng, RUN)].concat());
        same(&mut client, &command(&mut rng, RUN));
    }
    assert!(steps < STEPS || refusals > 0, "nothing was refused");
}

#[test]
#[ignore = "needs Redis"]
fn seeded_rules_decide_as_in_redis() {
    let pair = Pair::start(&[]);
    run_seeded(&pair, false);
}

#[test]
#[ignore = "needs Redis"]
fn seeded_rules_are_shown_and_answered_as_in_redis_8() {
    let program = Newer::Redis.program("server");
    run_seeded(&Pair::beside(&program, &[]), true);
}

#[test]
#[ignore = "needs Redis"]
fn logins_transactions_scripts_and_blocked_commands_answer_as_in_redis_8() {
    const LINES: &str = "0 ACL SETUSER u on >p ~a* &a* +@all -set;1 AUTH u wrong;1 AUTH nobody p;1 AUTH p;1 AUTH u p;\
        1 ACL WHOAMI;1 MULTI;1 GET b;1 EXEC;1 MULTI;1 GET a;1 INCR a;1 PUBLISH a m;0 ACL SETUSER u -get resetchannels;1 EXEC;\
        1 MULTI;0 ACL SETUSER u -exec;1 EXEC;1 EVAL return(redis.pcall('set','a',1).err) 0;\
        1 EVAL return(redis.pcall('incr','b').err) 0;1 EVAL return(1) 1 b;\
        1 EVAL return{redis.acl_check_cmd('incr','a'),redis.acl_check_cmd('incr','b')} 0;0 ACL SETUSER u off;1 INCR a;\
        1 AUTH u p;1 RESET;1 ACL WHOAMI;0 ACL DELUSER default;0 ACL DELUSER u u nobody;0 ACL GETUSER u;0 ACL USERS;\
        0 CLIENT KILL USER u;0 CONFIG SET requirepass r;0 ACL LIST;1 RESET;1 PING;1 AUTH r;0 ACL SETUSER default resetpass >s;\
        1 AUTH s;0 ACL SETUSER default nopass;1 RESET;1 PING;0 ACL SETUSER default off;1 RESET;1 PING;\
        0 ACL SETUSER default on;0 ACL GENPASS 0;0 ACL GENPASS 1 2;0 ACL CAT nope;0 ACL LOG x;0 ACL LOG 0;0 ACL SAVE;0 ACL LOAD;\
        0 ACL DRYRUN nobody GET a;0 ACL DRYRUN default nope;0 ACL DRYRUN default GET;0 CONFIG SET acl-pubsub-default allchannels;\
        0 ACL SETUSER v on nopass ~* +@all (+get);0 ACL GETUSER v;1 AUTH v x";
    let program = Newer::Redis.program("server");
    let pair = Pair::beside(&program, &[]);
    let mut both = [pair.connect(Protocol::Resp2), pair.connect(Protocol::Resp2)];
    for line in LINES.split(';') {
        let words = Vec::from_iter(line.split(' '));
        let replies = both[usize::from(words[0] == "1")].ask(&words[1..]);
        assert_eq!(
            replies.capstan.escape_ascii().to_string(),
            replies.redis.escape_ascii().to_string(),
            "{line}"
        );
    }
    both[1].write(&["BLPOP", "list", "0"]);
    until("both block", || {
        let info = both[0].ask(&["INFO", "clients"]);
        [info.redis, info.capstan]
            .iter()
            .all(|info| String::from_utf8_lossy(info).contains("blocked_clients:1"))
    });
    both[0].ask(&["ACL", "SETUSER", "v", "resetkeys"]);
    both[0].ask(&["RPUSH", "list", "kept"]);
    for replies in [both[1].read("BLPOP"), both[0].ask(&["LLEN", "list"])] {
        assert_eq!(replies.capstan.escape_ascii().to_string(), replies.redis.escape_ascii().to_string());
    }
    let logs = [pair.redis_address(), pair.capstan_address()].map(|at| {
        let log = Talk::to(at.port()).ask("ACL LOG 100");
        let entries = log.split("count ").skip(1).filter_map(|entry| entry.split(" age-seconds").next());
        Vec::from_iter(entries.map(str::to_owned))
    });
    assert!(logs[0].len() > 8);
    assert_eq!(logs[1], logs[0]);
}

fn talk(node: &Server, login: &str) -> Talk {
    let mut talk = Talk::to(node.address().port());
    assert_eq!(talk.ask(&format!("AUTH {login}")), "+OK");
    talk
}

#[test]
fn deleting_a_user_or_revoking_a_channel_disconnects_its_clients() {
    let node = capstan_node(&["--user", "u on >p &a &b +@all"]).expect("a node");
    let mut admin = talk(&node, "default x");
    let [mut revoked, mut kept, mut idle, mut deleting] = [(); 4].map(|()| talk(&node, "u p"));
    revoked.ask("SUBSCRIBE a");
    kept.ask("SUBSCRIBE b");
    assert_eq!(admin.ask("CLIENT LIST").matches("user=u ").count(), 4);
    assert_eq!(admin.ask("ACL SETUSER u resetchannels &b"), "+OK");
    assert!(revoked.0.reply().is_err());
    assert_eq!(admin.ask("PUBLISH b m"), ":1");
    assert_eq!(kept.hear(), "*3 message b m");
    assert_eq!(deleting.ask("ACL DELUSER u"), ":1");
    assert!([&mut kept, &mut idle, &mut deleting].iter_mut().all(|client| client.0.reply().is_err()));
}

#[test]
fn an_acl_file_is_loaded_whole_or_not_at_all_and_saved_for_its_owner_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("users.acl");
    let start = || capstan_node(&["--aclfile", &path.display().to_string()]);
    std::fs::write(&path, "user default on >root ~* &* +@all\nuser a on >p +ping\n").expect("room");
    let node = start().expect("a node");
    assert!(Talk::to(node.address().port()).ask("PING").starts_with("-NOAUTH"));
    let mut admin = talk(&node, "root");
    assert_eq!([admin.ask("ACL SETUSER b on >planted"), admin.ask("ACL SAVE")], ["+OK"; 2]);
    let saved = std::fs::read_to_string(&path).expect("a file");
    assert!(
        !saved.contains("planted") && path.metadata().expect("a file").permissions().mode() & 0o777 == 0o600
    );
    assert_eq!(talk(&start().expect("a node"), "root").ask("ACL LIST"), admin.ask("ACL LIST"));
    std::fs::write(&path, "user c on\nuser d planted\n").expect("room");
    assert!(admin.ask("ACL LOAD").contains("users.acl:2: Syntax error"));
    assert_eq!(admin.ask("ACL USERS"), "*3 a b default");
    let refusal = start().err().expect("no start").to_string();
    assert!(refusal.contains("users.acl:2") && !refusal.contains("planted"), "{refusal}");
    std::fs::write(&path, "user c on\n").expect("room");
    assert_eq!([admin.ask("ACL LOAD"), admin.ask("ACL USERS")], ["+OK", "*2 c default"]);
}

#[test]
fn failed_logins_are_throttled_and_unauthenticated_clients_dropped() {
    let node = capstan_node(&["--requirepass", "secret"]).expect("a node");
    let (mut admin, mut guesser) = (talk(&node, "secret"), Talk::to(node.address().port()));
    let began = capstan_proto::env::Clock::boot(&capstan_proto::env::RealClock);
    (0..10).for_each(|_| assert!(guesser.ask("AUTH wrong").starts_with("-WRONGPASS")));
    let took = capstan_proto::env::Clock::boot(&capstan_proto::env::RealClock).since(began);
    assert!(took.as_millis() >= 300, "{took:?}");
    until("the log has a line", || node.output().contains("a login has failed"));
    assert!(node.output().matches("see ACL LOG").count() as u64 <= 2 + took.as_secs() / 10);
    assert!(admin.ask("INFO stats").contains("acl_access_denied_auth:10"));
    assert_eq!(admin.ask("CONFIG SET auth-timeout 1"), "+OK");
    assert_eq!(guesser.0.reply().expect_err("closed").kind(), std::io::ErrorKind::UnexpectedEof);
    assert_eq!(admin.ask("PING"), "+PONG");
}

#[test]
fn conditions_of_exec_need_permission_to_read_their_keys() {
    let node = capstan_node(&[]).expect("a node");
    let ask = |lines: &str| crate::starts::ask(node.address(), lines);
    assert_eq!(ask("ACL SETUSER u on nopass +@all ~count %R~read %W~write"), "+OK");
    let exec = |conditions: &str| ask(&format!("AUTH u any; MULTI; INCR count; EXEC {conditions}"));
    for conditions in ["NX hidden", "XX hidden", "IFEQ write 1", "NX read IFNE hidden 1"] {
        let replies = exec(conditions);
        assert!(replies.contains("NOPERM"), "{conditions}: {replies}");
    }
    assert_eq!(exec("NX read IFNE read hidden"), "+OK;+OK;+QUEUED;*1\r\n:1");
}
