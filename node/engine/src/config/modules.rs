//! Decides whether a `loadmodule` directive or a module's setting can be ignored, because the module's types are
//! built in.

use super::foreign::Omission;

/// The names of the files that provide each module in Redis and Valkey, as [`stem`] returns them.
const FILES: [(&str, &[&str]); 5] = [
    ("ReJSON", &["json", "redisjson", "rejson", "valkeyjson"]),
    ("bf", &["bloom", "rebloom", "redisbloom", "valkeybloom"]),
    ("search", &["redisearch", "search", "valkeysearch"]),
    // Valkey's module for time series has another format and other commands.
    ("timeseries", &["redistimeseries"]),
    ("vectorset", &["vset"]),
];

pub(super) const NOT_BUILT_IN: Omission = Omission::Unsafe(
    "modules cannot be loaded, and only those for JSON, search, vector sets, the probabilistic types and Redis' \
     time series are built in. Remove the line if no client needs this module's commands or keys",
);

/// The settings of the built-in modules in Redis 8 and Valkey, with Capstan's fixed values.
const DEFAULTS: [(&str, &str); 10] = [
    ("bf-error-rate", "0.01"),
    ("bf-initial-size", "100"),
    ("bf-expansion-factor", "2"),
    ("cf-bucket-size", "2"),
    ("cf-initial-size", "1024"),
    ("cf-max-iterations", "20"),
    ("cf-expansion-factor", "1"),
    ("cf-max-expansions", "32"),
    ("json.max-document-size", "0"),
    ("json.max-path-limit", "128"),
];

/// The settings of Redis 8 that give new time series their defaults, with Capstan's fixed values.
const SERIES_DEFAULTS: [(&str, &str); 5] = [
    ("ts-chunk-size-bytes", "4096"),
    ("ts-duplicate-policy", "block"),
    ("ts-ignore-max-time-diff", "0"),
    ("ts-ignore-max-val-diff", "0"),
    ("ts-retention-policy", "0"),
];
/// The setting with the rules that Redis gives to each new series. It is empty by default.
const COMPACTION_POLICY: &str = "ts-compaction-policy";
/// The settings for time series that change no result. `ts-encoding` concerns only the series of a compaction policy.
const SERIES_TUNING: [&str; 2] = ["ts-encoding", "ts-num-threads"];

const FIXED_SERIES_SETTING: Omission = Omission::Unsafe(
    "time series have only the default of this setting. Remove the line; TS.CREATE, TS.ADD and TS.ALTER take \
     RETENTION, DUPLICATE_POLICY, IGNORE and CHUNK_SIZE",
);
const NO_COMPACTION_POLICY: Omission = Omission::Unsafe(
    "new time series get no compaction rules by default. Remove the line, and create the rules with TS.CREATERULE",
);

const FIXED_SETTING: Omission = Omission::Unsafe(
    "the built-in modules have only the default of this setting. Remove the line; BF.RESERVE and CF.RESERVE \
     take sizes and error rates",
);

/// Returns the names of the modules' settings, each with the consequence of ignoring another value than its default.
pub(super) fn settings() -> impl Iterator<Item = (&'static str, Omission)> {
    (DEFAULTS.iter().map(|(name, _)| (*name, FIXED_SETTING)))
        .chain(SERIES_DEFAULTS.iter().map(|(name, _)| (*name, FIXED_SERIES_SETTING)))
        .chain([(COMPACTION_POLICY, NO_COMPACTION_POLICY)])
        .chain(SERIES_TUNING.map(|name| (name, Omission::Harmless(""))))
}

pub(super) fn is_default(name: &str, value: &str) -> bool {
    // CONFIG REWRITE of Redis writes a fraction, as in `0.000000`.
    let is_same = |default: &str| {
        default.eq_ignore_ascii_case(value)
            || value.parse::<f64>().is_ok_and(|number| default.parse() == Ok(number))
    };
    name == COMPACTION_POLICY && value.is_empty()
        || DEFAULTS.iter().chain(&SERIES_DEFAULTS).any(|(known, default)| *known == name && is_same(default))
}

/// Returns the consequence of ignoring `loadmodule` with `value`: a path, which may contain spaces, and the
/// module's arguments.
pub(super) fn omission(value: &str) -> Omission {
    let mut words = value.split_ascii_whitespace();
    let path_end = words.find(|word| word.ends_with(".so") || word.ends_with(".dylib"));
    match (path_end.is_some_and(is_built_in), words.next()) {
        (false, _) => NOT_BUILT_IN,
        (true, None) => Omission::Harmless("the module's types and commands are built in"),
        (true, Some(_)) => Omission::Unsafe(
            "a built-in module takes no arguments. Remove them, and give their values to the commands that \
             create keys, such as BF.RESERVE, CF.RESERVE, TS.CREATE and TS.CREATERULE",
        ),
    }
}

fn is_built_in(path: &str) -> bool {
    let stem = stem(path);
    FILES.iter().any(|(_, stems)| stems.contains(&&*stem))
}

/// Returns the file's name up to its first dot, in lower case and without `lib`, hyphens and underscores.
fn stem(path: &str) -> String {
    let name = path.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
    name.strip_prefix("lib").unwrap_or(name).to_ascii_lowercase().replace(['-', '_'], "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_store::registered::TYPES;

    #[test]
    fn only_a_built_in_module_without_arguments_is_ignored() {
        for path in [
            "rejson.so",
            "/opt/redis stack/lib/redisbloom.so",
            "./modules/libjson.so",
            "/usr/local/lib/redis/modules/redistimeseries.so",
            "libvalkey_bloom.dylib",
            "/usr/lib64/valkey/modules/bloom.so",
            "redisbloom.Linux-x86_64.2.8.2.so",
        ] {
            assert!(matches!(omission(path), Omission::Harmless(_)), "{path}");
            let with_arguments = omission(&format!("{path} ERROR_RATE 0.1"));
            assert!(
                matches!(with_arguments, Omission::Unsafe(why) if why.contains("no arguments")),
                "{path}"
            );
        }
        for value in ["", "libvalkey_timeseries.so", "/rejson.so/other.so", "other.so rejson.so", "myjson.so"]
        {
            assert_eq!(omission(value), NOT_BUILT_IN, "{value}");
        }
    }

    #[test]
    fn a_modules_setting_is_ignored_only_with_its_default() {
        let directive = crate::config::foreign::find("bf-error-rate").unwrap();
        assert_eq!(
            ["0.01", "0.001"].map(|rate| directive.omission(rate)),
            [Omission::Harmless(""), FIXED_SETTING]
        );
    }

    #[test]
    fn a_setting_for_time_series_is_ignored_only_if_that_changes_no_data() {
        let omission = |name, value| crate::config::foreign::find(name).unwrap().omission(value);
        let harmless = [
            ("ts-duplicate-policy", "BLOCK"),
            ("ts-ignore-max-val-diff", "0.000000"),
            (COMPACTION_POLICY, ""),
            ("ts-num-threads", "16"),
            ("ts-encoding", "uncompressed"),
        ];
        for (name, value) in harmless.into_iter().chain(SERIES_DEFAULTS) {
            assert_eq!(omission(name, value), Omission::Harmless(""), "{name}");
        }
        assert_eq!(omission("ts-duplicate-policy", "last"), FIXED_SERIES_SETTING);
        assert_eq!(omission("ts-retention-policy", "1000"), FIXED_SERIES_SETTING);
        assert_eq!(omission(COMPACTION_POLICY, "max:1m:1h"), NO_COMPACTION_POLICY);
    }

    #[test]
    fn every_built_in_module_has_file_names() {
        for module in TYPES.iter().filter_map(|data_type| data_type.module()) {
            assert!(FILES.iter().any(|(name, _)| *name == module.name), "{}", module.name);
        }
    }
}
