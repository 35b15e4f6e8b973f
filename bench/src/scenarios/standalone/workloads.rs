//! The 18 workloads: twelve tests of `redis-benchmark` itself, large values, large replies, and a script.
//! Also the heavy workloads: commands that combine collections, and a longer script.

use crate::commands::{Keys, LIMITER, LIMITER_SHA};
use crate::scenarios::{VALUE_BYTES, send};
use crate::servers::Server;
use std::io;

/// The size of the values that `redis-benchmark` writes by default.
const DEFAULT_VALUE_BYTES: usize = 3;
const LARGE_VALUE_BYTES: usize = 16 << 10;
/// Workloads with large values use this fraction of the keys.
const LARGE_KEYS_DIVISOR: u64 = 100;

/// Workloads that combine collections use this fraction of the keys, for each side.
const COMBINED_KEYS_DIVISOR: u64 = 500;
/// The number of members of each combined collection. The two sides have half of them in common.
const COMBINED_MEMBERS: usize = 600;
const TWENTY_CALLS_SCRIPT: &str =
    "local sum = 0 for i = 1, 20 do sum = sum + redis.call('INCR', KEYS[1]) end return sum";

/// The data that a workload needs, so that no read misses. Patterns are those of `Commands::like`.
#[derive(Clone, Copy)]
enum Data {
    Nothing,
    /// A string under every key.
    Strings,
    /// One collection with this many elements.
    Collection(&'static str, u64),
    /// One element for each request, added before every run, which removes them.
    Consumed(&'static str),
    /// This script, whose digest replaces `<sha>` if it is the rate limiter.
    Script(&'static str),
    /// The collections `a:N` and `b:N`, which this command builds.
    Combined(&'static str),
}

pub(super) struct Workload {
    pub(super) name: &'static str,
    /// The arguments that select the test or give the command.
    arguments: &'static str,
    data: Data,
    value_bytes: usize,
    /// Expensive workloads send this fraction of the usual requests.
    pub(super) requests_divisor: u64,
}

const fn workload(name: &'static str, arguments: &'static str, data: Data) -> Workload {
    Workload { name, arguments, data, value_bytes: DEFAULT_VALUE_BYTES, requests_divisor: 1 }
}

const fn large_values(name: &'static str, arguments: &'static str) -> Workload {
    Workload {
        value_bytes: LARGE_VALUE_BYTES,
        requests_divisor: 4,
        ..workload(name, arguments, Data::Strings)
    }
}

pub(super) const SET: Workload = workload("SET", "-t set", Data::Strings);
pub(super) const GET: Workload = workload("GET", "-t get", Data::Strings);

pub(super) const ALL: [Workload; 18] = [
    SET,
    GET,
    workload("INCR", "-t incr", Data::Nothing),
    workload("LPUSH", "-t lpush", Data::Nothing),
    workload("RPOP", "-t rpop", Data::Consumed("LPUSH mylist <value>")),
    workload("SADD", "-t sadd", Data::Nothing),
    workload("HSET", "-t hset", Data::Nothing),
    workload("SPOP", "-t spop", Data::Consumed("SADD myset element:<number>")),
    workload("ZADD", "-t zadd", Data::Nothing),
    workload("ZPOPMIN", "-t zpopmin", Data::Consumed("ZADD myzset <number> element:<number>")),
    Workload { requests_divisor: 2, ..workload("MSET of 10", "-t mset", Data::Strings) },
    workload("XADD", "-t xadd", Data::Nothing),
    large_values("SET of 16 KiB", "-t set"),
    large_values("GET of 16 KiB", "-t get"),
    Workload {
        requests_divisor: 4,
        ..workload("LRANGE of 100", "LRANGE events 0 99", Data::Collection("RPUSH events <value>", 1000))
    },
    workload("HGETALL of 20", "HGETALL user", Data::Collection("HSET user f<n> <value>", 20)),
    workload(
        "ZRANGE of 10 with scores",
        "ZRANGE ranking 0 9 REV WITHSCORES",
        Data::Collection("ZADD ranking <number>.5 <key>", 1000),
    ),
    workload("EVALSHA", "EVALSHA <sha> 1 rate:__rand_int__ 60000", Data::Script(LIMITER)),
];

const fn combining(name: &'static str, arguments: &'static str, adding: &'static str) -> Workload {
    Workload { requests_divisor: 40, ..workload(name, arguments, Data::Combined(adding)) }
}

pub(super) const SINTERCARD: Workload = combining("SINTERCARD", "SINTERCARD 2 <keys>", "SADD");
pub(super) const TWENTY_CALLS: Workload = Workload {
    requests_divisor: 4,
    ..workload(
        "Script of 20 calls",
        "EVALSHA 1f5dfd286adc6fab67b5d6f9afab860efe928260 1 count:__rand_int__",
        Data::Script(TWENTY_CALLS_SCRIPT),
    )
};

pub(super) const HEAVY: [Workload; 11] = [
    TWENTY_CALLS,
    SINTERCARD,
    combining("SINTER", "SINTER <keys>", "SADD"),
    combining("SUNION", "SUNION <keys>", "SADD"),
    combining("SDIFF", "SDIFF <keys>", "SADD"),
    combining("SUNIONSTORE", "SUNIONSTORE result <keys>", "SADD"),
    combining("ZINTERCARD", "ZINTERCARD 2 <keys>", "ZADD"),
    combining("ZINTER", "ZINTER 2 <keys>", "ZADD"),
    combining("ZUNION", "ZUNION 2 <keys>", "ZADD"),
    combining("ZDIFF", "ZDIFF 2 <keys>", "ZADD"),
    combining("ZUNIONSTORE", "ZUNIONSTORE result 2 <keys>", "ZADD"),
];

impl Workload {
    /// Returns the number of keys that it uses, if most workloads use `keys`.
    fn keys(&self, keys: u64) -> u64 {
        keys.div_ceil(match self.data {
            Data::Combined(_) => COMBINED_KEYS_DIVISOR,
            _ if self.value_bytes == LARGE_VALUE_BYTES => LARGE_KEYS_DIVISOR,
            _ => 1,
        })
    }

    /// Returns the arguments of `redis-benchmark` for one run.
    pub(super) fn arguments(&self, keys: u64, pipeline: u64, requests: u64) -> String {
        let test =
            self.arguments.replace("<sha>", LIMITER_SHA).replace("<keys>", "a:__rand_int__ b:__rand_int__");
        let keys = self.keys(keys);
        format!("-n {requests} -P {pipeline} -r {keys} -d {} {test}", self.value_bytes)
    }

    /// Replaces the server's data with that of this workload.
    pub(super) fn load(&self, server: &Server, keys: u64) -> io::Result<()> {
        server.admin()?.ok(&["FLUSHALL", "SYNC"])?;
        match self.data {
            Data::Nothing | Data::Consumed(_) => Ok(()),
            Data::Strings => {
                send(server, "SET <key> <value>", Keys::Sequence(0), self.value_bytes, self.keys(keys))
            }
            Data::Collection(adding, count) => send(server, adding, Keys::Sequence(0), VALUE_BYTES, count),
            Data::Script(source) => server.admin()?.text(&["SCRIPT", "LOAD", source]).map(drop),
            Data::Combined(adding) => load_combined(server, adding, self.keys(keys)),
        }
    }

    /// Adds the elements that a run of `requests` removes.
    pub(super) fn refill(&self, server: &Server, requests: u64) -> io::Result<()> {
        let Data::Consumed(adding) = self.data else { return Ok(()) };
        send(server, adding, Keys::Sequence(0), self.value_bytes, requests)
    }
}

/// Builds the collections `a:N` and `b:N` for `count` numbers, with the command `adding`.
fn load_combined(server: &Server, adding: &str, count: u64) -> io::Result<()> {
    let mut admin = server.admin()?;
    for (side, first_member) in [("a", 0), ("b", COMBINED_MEMBERS / 2)] {
        let element = |number: usize| {
            (adding == "ZADD")
                .then(|| (number * 37 % 1000).to_string())
                .into_iter()
                .chain([format!("m{number}")])
        };
        let elements = Vec::from_iter((first_member..first_member + COMBINED_MEMBERS).flat_map(element));
        for number in 0..count {
            let key = format!("{side}:{number:012}");
            let reply = admin.call(&Vec::from_iter(
                [adding, &key].into_iter().chain(elements.iter().map(String::as_str)),
            ))?;
            if reply.integer() != Some(COMBINED_MEMBERS as i64) {
                return Err(io::Error::other(format!("{adding} gave {reply:?} on {}", server.name)));
            }
        }
    }
    Ok(())
}
