//! The 18 workloads: twelve tests of `redis-benchmark` itself, large values, large replies, and a script.

use crate::commands::{Keys, LIMITER, LIMITER_SHA};
use crate::scenarios::{VALUE_BYTES, send};
use crate::servers::Server;
use std::io;

/// The size of the values that `redis-benchmark` writes by default.
const DEFAULT_VALUE_BYTES: usize = 3;
const LARGE_VALUE_BYTES: usize = 16 << 10;
/// Workloads with large values use this fraction of the keys.
const LARGE_KEYS_DIVISOR: u64 = 100;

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
    /// The rate limiter's script.
    Script,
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
    workload("EVALSHA", "EVALSHA <sha> 1 rate:__rand_int__ 60000", Data::Script),
];

impl Workload {
    /// Returns the number of keys that it uses, if most workloads use `keys`.
    fn keys(&self, keys: u64) -> u64 {
        if self.value_bytes == LARGE_VALUE_BYTES { keys.div_ceil(LARGE_KEYS_DIVISOR) } else { keys }
    }

    /// Returns the arguments of `redis-benchmark` for one run.
    pub(super) fn arguments(&self, keys: u64, pipeline: u64, requests: u64) -> String {
        let (keys, test) = (self.keys(keys), self.arguments.replace("<sha>", LIMITER_SHA));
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
            Data::Script => server.admin()?.text(&["SCRIPT", "LOAD", LIMITER]).map(drop),
        }
    }

    /// Adds the elements that a run of `requests` removes.
    pub(super) fn refill(&self, server: &Server, requests: u64) -> io::Result<()> {
        let Data::Consumed(adding) = self.data else { return Ok(()) };
        send(server, adding, Keys::Sequence(0), self.value_bytes, requests)
    }
}
