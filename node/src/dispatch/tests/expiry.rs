//! Expired data is removed by writers alone: no sweep runs here, and the clock moves only when a test moves
//! it.

use super::*;
use capstan_node_engine::config::load::load;

impl Bench {
    fn with_settings(settings: &[(&str, &str)]) -> Self {
        let flags = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let (bench, config) = (Self::new(), load(None, |_| None, flags).expect("good settings"));
        let core = NodeCore::new(Env { clock: bench.clock.clone(), ..Env::real() }, config);
        crate::eviction::follow_settings(&core.engine);
        Self { core, ..bench }
    }

    fn pass_ms(&self, ms: u64) {
        self.clock.0.fetch_add(ms * 1_000_000, Ordering::Relaxed);
    }

    fn write(&mut self, commands: &str) {
        let replies = self.say(commands);
        assert!(!replies.lines().any(|line| line.starts_with('-')), "{commands}: {replies}");
    }
}

#[test]
fn writers_remove_expired_data_as_fast_as_they_create_it() {
    let loads = [
        "SET k# v PX 20\n",
        "SET {tag}# v PX 20\n",
        "SELECT 3\nSADD s# m\nPEXPIRE s# 20\n",
        "HSETEX one PX 20 FIELDS 1 f# v\n",
        "HSETEX h# PX 20 FIELDS 1 f v\n",
        "MULTI\nSET k# v PX 20\nEXEC\n",
        "EVAL \"redis.call('SET', KEYS[1], 'v', 'PX', 20)\" 1 k#\n",
    ];
    for load in loads {
        let mut bench = Bench::with_settings(&[("lanes", "4")]);
        (0..2000).for_each(|i| bench.write(&format!("SET {{tag}}long{i} v EX 1000\n")));
        for i in 0..2000 {
            bench.write(&load.replace('#', &i.to_string()));
            bench.pass_ms(1);
        }
        let stats = bench.core.lanes().stats();
        let removed = stats.expired + stats.expired_fields;
        assert!((1900..=1980).contains(&removed), "{load}: {removed} of 2000 are removed, and 20 are alive");
    }
}

#[test]
fn a_full_node_removes_expired_data_before_it_refuses_a_write_or_evicts_a_key() {
    let value = "v".repeat(1000);
    for policy in ["noeviction", "allkeys-random"] {
        for short_lived in ["SET {tag}# $ PX 20\n", "HSETEX one PX 20 FIELDS 1 f# $\n"] {
            let mut bench = Bench::with_settings(&[("maxmemory", "2mb"), ("maxmemory-policy", policy)]);
            let command = |text: &str, i: u32| text.replace('#', &i.to_string()).replace('$', &value);
            (0..1200).for_each(|i| bench.write(&command(short_lived, i)));
            bench.pass_ms(20);
            (0..1200).for_each(|i| bench.write(&command("SET k# $\n", i)));
            assert_eq!(bench.core.lanes().stats().evicted, 0, "{policy}");
            let is_refused = (1200..2400).any(|i| bench.say(&command("SET k# $\n", i)).starts_with("-OOM"));
            assert_eq!(is_refused, policy == "noeviction");
        }
    }
}

#[test]
fn info_has_the_average_time_to_live_of_each_database() {
    let mut bench = Bench::new();
    bench.write("SET a 1 PX 1000\nSET b 1 PX 9000\nSET b 1 PX 3000\nSET c 1\nSELECT 2\nSET a 1 PX 700\n");
    bench.pass_ms(500);
    let info = bench.say("INFO keyspace\n");
    let lines = "db0:keys=3,expires=2,avg_ttl=1500\r\ndb2:keys=1,expires=1,avg_ttl=200\r\n";
    assert!(info.contains(lines), "{info}");
}

#[test]
fn node_that_is_full_of_protected_keys_answers_oom_until_a_mark_is_cleared() {
    let value = "v".repeat(1000);
    for policy in ["allkeys-random", "allkeys-lru", "volatile-ttl"] {
        let mut bench = Bench::with_settings(&[("maxmemory", "1mb"), ("maxmemory-policy", policy)]);
        let write = |i: u32| format!("MULTI\nSET k{i} {value} EX 1000\nBLESS SET k{i} NO-EVICT\nEXEC\n");
        let keys = (0..2000).find(|i| bench.say(&write(*i)).contains("OOM")).expect(policy);
        assert!(bench.say("SET more 1\n").starts_with("-OOM"), "{policy}");
        assert_eq!(bench.say("DBSIZE\n"), format!(":{keys}\r\n"), "{policy}");
        (0..keys).for_each(|i| bench.write(&format!("BLESS CLEAR k{i} NO-EVICT\n")));
        bench.write("SET more 1\n");
    }
}
