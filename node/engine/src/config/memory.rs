//! Amounts of memory as people write them: `512mb`, `1g`, `1048576`. Units are Redis': `k` is 1000, `kb`
//! is 1024. Also the values of `maxmemory-policy` and `maxmemory-clients`.

use super::units::Unit;
use super::{Config, Key};
use capstan_node_store::eviction::{Order, Policy, Scope};

/// The values of `maxmemory-policy`, in the order of [`POLICIES`]. The last one evicts nothing.
pub(super) const POLICY_NAMES: &[&str] = &[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "volatile-lrm",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "allkeys-lrm",
    "noeviction",
];
const POLICIES: [(Scope, Order); POLICY_NAMES.len() - 1] = [
    (Scope::Volatile, Order::Lru),
    (Scope::Volatile, Order::Lfu),
    (Scope::Volatile, Order::Random),
    (Scope::Volatile, Order::Ttl),
    (Scope::Volatile, Order::Lrm),
    (Scope::AllKeys, Order::Lru),
    (Scope::AllKeys, Order::Lfu),
    (Scope::AllKeys, Order::Random),
    (Scope::AllKeys, Order::Lrm),
];

/// The lowest effective `maxmemory-clients`, in bytes. As in Redis, a lower value is raised to this one.
/// Otherwise even a client that tries to correct the setting would be disconnected.
const CLIENTS_LIMIT_MIN: u64 = 128 * 1024;

/// The eviction policy in force; `None` for `noeviction`.
#[inline]
#[must_use]
pub fn policy(config: &Config) -> Option<Policy> {
    POLICIES.get(config.size(Key::MaxmemoryPolicy) as usize).map(|&(scope, order)| Policy { scope, order })
}

/// Validates a value of `maxmemory-clients` and returns it as CONFIG GET shows it.
pub(super) fn bytes_or_percent(text: &str) -> Result<String, String> {
    const WRONG: &str = "argument must be a memory or percent value";
    let Some(digits) = text.strip_suffix('%') else { return Ok(read(text).ok_or(WRONG)?.to_string()) };
    match digits.parse::<u64>().ok().filter(|_| !digits.starts_with('+')).ok_or(WRONG)? {
        0 => Ok("0".into()),
        percent @ 1..=100 => Ok(format!("{percent}%")),
        _ => Err("percentage argument must be less or equal to 100".into()),
    }
}

/// Returns the budget in bytes for running searches and cursors.
#[must_use]
pub fn search_limit(config: &Config) -> usize {
    const DEFAULT_MIN: u64 = 64 << 20;
    const DEFAULT_MAX: u64 = 512 << 20;
    let bytes = match (config.size(Key::MaxmemorySearch), config.size(Key::Maxmemory)) {
        (0, 0) => DEFAULT_MAX,
        (0, maxmemory) => (maxmemory / 2).clamp(DEFAULT_MIN, DEFAULT_MAX),
        (bytes, _) => bytes,
    };
    bytes as usize
}

/// The bytes that the buffers of all clients may occupy together, if there is a limit.
#[must_use]
pub fn clients_limit(config: &Config) -> Option<usize> {
    let text = config.text(Key::MaxmemoryClients);
    let bytes = match text.strip_suffix('%') {
        Some(percent) => config.size(Key::Maxmemory).div_ceil(100).saturating_mul(percent.parse().ok()?),
        None => text.parse().ok()?,
    };
    usize::try_from(bytes.max(CLIENTS_LIMIT_MIN)).ok().filter(|_| bytes > 0)
}

/// Parses a memory size into bytes. Returns `None` if `text` is malformed or exceeds 2^63 - 1 bytes.
#[must_use]
pub(crate) fn read(text: &str) -> Option<i64> {
    Unit::Bytes.parse(text).ok().filter(|_| !text.starts_with('+'))?.try_into().ok()
}

/// Formats a size like INFO's `_human` fields (`1.50M`).
#[must_use]
pub fn human(bytes: u64) -> String {
    let scaled = |shift: u32| bytes as f64 / (1u64 << shift) as f64;
    match bytes {
        0..1024 => format!("{bytes}B"),
        1024..1_048_576 => format!("{:.2}K", scaled(10)),
        1_048_576..1_073_741_824 => format!("{:.2}M", scaled(20)),
        1_073_741_824..1_099_511_627_776 => format!("{:.2}G", scaled(30)),
        _ => format!("{:.2}T", scaled(40)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_for_clients_is_bytes_or_a_share_of_maxmemory() {
        let limit = |most: &str, clients: &str| {
            let config = Config::default();
            let pairs = [(&b"maxmemory"[..], most.as_bytes()), (b"maxmemory-clients", clients.as_bytes())];
            config.apply(config.plan(&pairs).expect("valid"));
            clients_limit(&config)
        };
        assert_eq!([limit("1g", "0"), limit("0", "10%"), limit("1g", "0%")], [None; 3]);
        assert_eq!([limit("1g", "10%"), limit("0", "100m")], [Some(100_000_000); 2]);
        assert_eq!(limit("0", "1"), Some(128 * 1024));
        for wrong in ["", "%", "-1", "+1%", "101%", "1.5%", "1mb%"] {
            assert!(bytes_or_percent(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn units_are_those_of_redis() {
        for (text, want) in [
            ("0", Some(0)),
            ("1gb", Some(1 << 30)),
            ("1GB", Some(1 << 30)),
            ("2g", Some(2_000_000_000)),
            ("512mb", Some(512 << 20)),
            ("7k", Some(7000)),
            ("7Kb", Some(7168)),
            ("12b", Some(12)),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("99999999999gb", None),
            ("-1", None),
            ("gb", None),
            ("1 gb", None),
            ("1tb", Some(1 << 40)),
            ("+1", None),
            ("", None),
        ] {
            assert_eq!(read(text), want, "{text:?}");
        }
        assert_eq!(human(1_572_864), "1.50M");
    }
}
