//! Tests that real-world configuration files yield the same settings as clean ones, or an error with file and
//! line.

use crate::config_file;
use capstan_node::config::{Config, Key, ROWS, load};
use std::path::Path;

const REDIS: &str = "# my node\nport 7000\nbind 127.0.0.1 -::1\nmaxmemory 2gb\nsave 900 1\nsave 60 100\n\
    appendonly yes\nhz 20\nclient-output-buffer-limit pubsub 1mb 0 0\ncluster-slave-validity-factor 3\n";
const FERRITE: &str = "# my node\n[server]\nport = 7000\n\n[cluster]\nenabled = true\nnode_addr = \"10.0.0.1:7000\"\n\
    bus_port_offset = 10000\nconfig_file = \"nodes.conf\"\nnode_timeout = 15000 # ms\nannounce_ip = \"\"\n\
    announce_port = 0\nannounce_bus_port = 17001\nreplica_validity_factor = 3\nmigration_barrier = 2\n\
    require_full_coverage = false\nallow_reads_when_down = true\n";

fn read(name: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> Result<Config, String> {
    let contents = config_file::contents(name.as_ref(), bytes.as_ref()).map_err(|why| why.to_string())?;
    load::load_from(&contents, Path::new("/cwd"), |_| None, []).map_err(|why| why.to_string())
}

fn shown(config: &Config, name: &str) -> String {
    config.matching([name.as_bytes()].into_iter()).remove(0).1
}

fn all(config: &Config) -> Vec<(&'static str, String)> {
    ROWS.iter().map(|row| (row.name, config.shown(row.key))).collect()
}

/// Returns the file's contents after CONFIG SET of `pairs` and CONFIG REWRITE.
fn rewritten(name: &str, old: &[u8], pairs: &[(&str, &str)]) -> Vec<u8> {
    let config = read(name, old).expect("valid");
    let pairs = Vec::from_iter(pairs.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
    config.apply(config.plan(&pairs).expect("allowed"));
    config.rewritten(old, &config.unsaved()).expect("rewritten")
}

#[test]
fn each_directive_and_each_of_ferrites_keys_reaches_its_setting() {
    let redis = [
        ("dir", "/cwd"),
        ("cluster-enabled", "no"),
        ("maxmemory", "2147483648"),
        ("save", "900 1 60 100"),
        ("cluster-replica-validity-factor", "3"),
        ("hz", "10"),
    ];
    let ferrite = [
        ("dir", "/cwd"),
        ("port", "7000"),
        ("cluster-enabled", "yes"),
        ("cluster-announce-ip", "10.0.0.1"),
        ("cluster-announce-port", "0"),
        ("cluster-announce-bus-port", "17001"),
        ("cluster-node-timeout", "15000"),
        ("cluster-slave-validity-factor", "3"),
        ("cluster-migration-barrier", "2"),
        ("cluster-require-full-coverage", "no"),
        ("cluster-allow-reads-when-down", "yes"),
    ];
    let other = "[storage]\ndata_dir = './d'\n[logging]\nlevel = 'warn'\n[cluster]\nnode_addr = 'db:7001'\n\
        [tls]\nenabled = false\nport = 1\n[audit]\nenabled = false";
    for (text, expected) in [
        (REDIS, &redis[..]),
        (FERRITE, &ferrite[..]),
        ("port 1", &[("save", "3600 1 300 100 60 10000")][..]),
        ("save 1 1\nsave \"\"\nsave 5 5\nport 1\nport 2", &[("save", "5 5"), ("port", "2")][..]),
        (
            "requirepass \"a \\\"\\x41#=\"\ndir a\ndir 'b c'",
            &[("requirepass", "a \"A#="), ("dir", "/cwd/a/b c")][..],
        ),
        ("replicaof no one\ndaemonize yes\nlog-format legacy", &[("daemonize", "no")][..]),
        ("port 1\ntls-auto-reload-interval 43200", &[("port", "1")][..]),
        ("port = 1", &[("dir", ""), ("save", ""), ("cluster-enabled", "yes")][..]),
        (
            other,
            &[
                ("dir", "/cwd/d"),
                ("loglevel", "warning"),
                ("port", "7001"),
                ("cluster-announce-hostname", "db"),
            ][..],
        ),
    ] {
        let config = read("node.conf", text).expect(text);
        expected
            .iter()
            .for_each(|(name, value)| assert_eq!(shown(&config, name), *value, "{name} in {text}"));
    }
}

#[test]
fn the_way_a_file_was_saved_changes_no_setting() {
    for (name, clean) in
        [("redis.conf", REDIS), ("ferrite.toml", FERRITE), ("own", "port = 1\ntimeout = 2\n")]
    {
        let upper_keys = clean.lines().map(|line| match line.split_once(' ') {
            Some((key, rest)) => format!("{} {rest}\n", key.to_uppercase()),
            None => format!("{}\n", line.to_uppercase()),
        });
        let mut variants = vec![
            clean.replace('\n', "\r\n"),
            format!("\u{feff}{clean}"),
            format!("\u{feff}{}", clean.replace("# my node\n", "").replace('\n', "\r\n").trim_end()),
            clean.replace(" -::1", "\0").replace(' ', "\t").replace('\0', " -::1"),
            clean.replace('\n', " \t\n\n  "),
            clean.trim_end().to_owned(),
            upper_keys.collect(),
        ];
        if clean == REDIS {
            variants.extend([clean.to_uppercase(), clean.replace('\n', "\r"), clean.replace(' ', " \t ")]);
        }
        let expected = all(&read(name, clean).expect("valid"));
        for variant in variants {
            assert_eq!(read(name, &variant).map(|config| all(&config)), Ok(expected.clone()), "{variant:?}");
        }
    }
    assert_eq!(read("redis.conf", b"# caf\xe9\nport 1").map(|config| config.number(Key::Port)), Ok(1));
}

#[test]
fn an_error_names_file_and_line_and_shows_no_password() {
    let utf16 = Vec::from_iter("\u{feff}port 1".encode_utf16().flat_map(u16::to_le_bytes));
    assert!(read("f", utf16).expect_err("UTF-16").starts_with("f, line 1: the file has a zero byte"));
    for (text, expected) in [
        ("port 1\nrequirepass \"hunter2", "Unbalanced quotes"),
        ("port 1\nrequirepass hunter2 two", "wrong number of arguments"),
        ("port 1\nrequirepass", "wrong number of arguments"),
        ("port 1\nrequirepass=hunter2", "is not a directive"),
        ("port 1\nrequirepass\u{a0}hunter2", "is not a directive"),
        ("port 1\nbind 127.0.0.1 # here", "a comment must have a line of its own"),
        ("port 1\r\nmaxmemory 1,5gb", "must be a memory value"),
        ("port 1\nmaxmemroy 1", "did you mean 'maxmemory'"),
        ("port 1\ndaemonize maybe", "'yes' or 'no'"),
        ("save 60 1\nsave 60", "Invalid save parameters"),
        ("port 1\nunixsocketperm 778", "octal number"),
        ("port 1\nloadmodule a.so", "modules cannot be loaded"),
        ("loadmodule /lib/rejson.so\nloadmodule redisbloom.so INITIAL_SIZE 9", "takes no arguments"),
        ("port 1\nslaveof 127.0.0.1 1", "empty primary"),
        ("unixsocket s\nport 0\nmeta a:1", "needs a port"),
        ("meta a:1\ncluster-mode emulated", "names a meta group"),
        ("port = 1\nrequirepass = hunter2", "not valid TOML"),
        ("port = 1\ntimeout\u{a0}= 1", "not valid TOML"),
        ("[cluster]\nenabled = ''", "must be true or false"),
        ("[cluster]\nrequire_full_coverage = ''", "'yes' or 'no'"),
        ("port = 1\ntimeout = [1, 2]", "must be a string"),
        ("[cluster]\nnode_timeout = 'soon'", "'cluster.node_timeout': argument"),
        ("[cluster]\nnode_addr = 'db'", "HOST:PORT"),
        ("[server]\n[encryption]\nenabled = true", "not encrypted"),
        ("[server]\n[clutser]\nenabled = true", "not a known table"),
    ] {
        let error = read("f", text).expect_err(text);
        assert!(error.starts_with("f, line 2: ") && error.contains(expected), "{text}: {error}");
        assert!(!error.contains("hunter2") && !error.contains('\n'), "{error}");
    }
}

#[test]
fn includes_are_read_in_place_and_in_order_and_a_loop_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("written");
    let main = |text: &str| read("main.conf", format!("dir \"{}\"\n{text}", dir.path().display()));
    std::fs::create_dir(dir.path().join("conf.d")).expect("created");
    write("conf.d/2.conf", "timeout 2\nsave 2 2");
    write("conf.d/1.conf", "\u{feff}timeout 1\r\nsave 1 1\r\nport 1\r\n");
    write("conf.d/.hidden.conf", "nonsense");
    let config = main("timeout 9\ninclude conf.*/*.conf\ninclude none/*.conf\nport 3").expect("valid");
    assert_eq!(["timeout", "save", "port"].map(|name| shown(&config, name)), ["2", "1 1 2 2", "3"]);

    write("a", "include b");
    write("b", "\ninclude ./a");
    for (text, expected) in [
        ("include a", "b, line 2: 'include': "),
        ("include a", "a includes itself"),
        ("include missing", "main.conf, line 2: 'include': "),
        ("include conf.d/.hidden.conf", ".hidden.conf, line 1: "),
    ] {
        let error = main(text).expect_err(text);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_rewrite_keeps_the_format_the_comments_and_the_line_endings() {
    let old = b"\xEF\xBB\xBF# caf\xe9\r\nsave 1 1\r\n  MaxMemory\t1gb \r\n# dumps\r\nsave 2 2\r\nhz 20";
    let changes = [("maxmemory", "5"), ("save", "3 3 4 4"), ("requirepass", "a \"b\\\t")];
    let new = rewritten("redis.conf", old, &changes);
    let expected = b"\xEF\xBB\xBF# caf\xe9\r\n  MaxMemory\t5\r\n# dumps\r\nsave 3 3\r\nsave 4 4\r\nhz 20\r\n\
        requirepass \"a \\\"b\\\\\\x09\"\r\n";
    assert_eq!(new.escape_ascii().to_string(), expected.escape_ascii().to_string());
    let again = read("redis.conf", new).expect("valid");
    changes.iter().for_each(|(name, value)| assert_eq!(shown(&again, name), *value));

    for (name, old, changes, expected) in [
        (
            "redis.conf",
            "timeout 1\ninclude /none/*.conf\n",
            &[("timeout", "2"), ("save", "1 1")][..],
            "include /none/*.conf\ntimeout 2\nsave \"\"\nsave 1 1\n",
        ),
        ("redis.conf", "port 1", &[][..], "port 1"),
        ("redis.conf", "", &[("save", "")][..], "save \"\"\n"),
        (
            "capstan.toml",
            "# my node\nmaxmemory = \"1gb\" # enough\ndisk-patience = 1\n",
            &[("maxmemory", "5"), ("requirepass", "a\"b"), ("disk-failover-timeout", "2")][..],
            "# my node\nmaxmemory = 5 # enough\ndisk-patience = 2\nrequirepass = 'a\"b'\n",
        ),
        (
            "ferrite.toml",
            "[cluster]\r\nnode_timeout = 15000 # ms\r\nrequire_full_coverage = true\r\n",
            &[("cluster-node-timeout", "4000"), ("cluster-require-full-coverage", "no"), ("timeout", "7")][..],
            "timeout = 7\r\n[cluster]\r\nnode_timeout = 4000 # ms\r\nrequire_full_coverage = false\r\n",
        ),
    ] {
        assert_eq!(String::from_utf8_lossy(&rewritten(name, old.as_bytes(), changes)), expected);
    }
}
