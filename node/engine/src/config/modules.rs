//! Decides whether a `loadmodule` directive or a module's setting can be ignored, because the module's types are
//! built in.

use super::foreign::Omission;

/// The names of the files that provide each module in Redis and Valkey, as [`stem`] returns them.
const FILES: [(&str, &[&str]); 4] = [
    ("ReJSON", &["json", "redisjson", "rejson", "valkeyjson"]),
    ("bf", &["bloom", "rebloom", "redisbloom", "valkeybloom"]),
    ("search", &["redisearch", "search", "valkeysearch"]),
    ("vectorset", &["vset"]),
];

pub(super) const NOT_BUILT_IN: Omission = Omission::Unsafe(
    "modules cannot be loaded, and only those for JSON, search, vector sets and the probabilistic types are built in. \
     Remove the line if no client needs this module's commands or keys",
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

pub(super) const FIXED_SETTING: Omission = Omission::Unsafe(
    "the built-in modules have only the default of this setting. Remove the line; BF.RESERVE and CF.RESERVE \
     take sizes and error rates",
);

/// Returns the names of the modules' settings.
pub(super) fn settings() -> impl Iterator<Item = &'static str> {
    DEFAULTS.iter().map(|(name, _)| *name)
}

pub(super) fn is_default(name: &str, value: &str) -> bool {
    DEFAULTS.contains(&(name, value))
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
            "a built-in module takes no arguments. Remove them, and give sizes and error rates to BF.RESERVE \
             or CF.RESERVE",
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
        for value in ["", "redistimeseries.so", "/rejson.so/other.so", "other.so rejson.so", "myjson.so"] {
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
    fn every_built_in_module_has_file_names() {
        for module in TYPES.iter().filter_map(|data_type| data_type.module()) {
            assert!(FILES.iter().any(|(name, _)| *name == module.name), "{}", module.name);
        }
    }
}
