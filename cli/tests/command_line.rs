//! Tests of the command line without a cluster: exit codes and actionable error messages.

use capstan_testkit::deadline::OutputInTime;
use std::process::{Command, Output};

fn capstan(args: &[&str]) -> Output {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_capstan"));
    command.args(args).current_dir(dir.path()).env_remove("CAPSTAN_META").env_remove("CAPSTAN_SECRET_FILE");
    command.output_in_time().expect("the binary runs")
}

/// Runs `capstan`, and returns its exit code and stderr.
fn exit_and_stderr(args: &[&str]) -> (i32, String) {
    let output = capstan(args);
    (output.status.code().expect("not killed"), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn invalid_command_line_exits_with_2() {
    for args in [
        &["nonsense"][..],
        &["slots", "16384"],
        &["slots", "-1"],
        &["settings", "set", "cluster-node-timeout"],
        &["add-slots", "1"],
        &["join", "abcd"],
        &["join", "abcd", "--shard", "1", "--new-shard"],
        &["add-slots", "1", "9-3"],
        &["outcome", "abc"],
        &["status", "--meta", "nonsense"],
        &["status", "--meta", "host:0"],
        &["meta", "members", "add", "4", "nonsense"],
        &["meta", "members", "remove"],
        &["create"],
        &["why"],
        &["add-node", "a:1", "--shard", "1", "--new-shard"],
        &["meta", "--id", "0"],
        &["meta", "--peers", "1@a:1", "--join"],
        &["dev", "--shards", "0"],
        &["dev", "--replicas", "6"],
        &["dev", "--shards", "26"],
        &["dev", "--port", "64000"],
        &["node", "--port", "x"],
        &["node", "--no-such-setting", "1"],
        &["node", "--maxclients", "0"],
    ] {
        let (code, said) = exit_and_stderr(args);
        assert_eq!(code, 2, "{args:?}: {said}");
        assert!(!said.is_empty(), "{args:?} says nothing");
    }
}

#[test]
fn help_and_version_end_with_0() {
    for args in [
        &["--help"][..],
        &["--version"],
        &["dev", "--help"],
        &["node", "--help"],
        &["meta", "members", "--help"],
    ] {
        let output = capstan(args);
        assert_eq!(output.status.code(), Some(0), "{args:?}");
        assert!(!output.stdout.is_empty(), "{args:?}");
    }
    let help = String::from_utf8_lossy(&capstan(&["node", "--help"]).stdout).into_owned();
    assert!(
        help.contains("--maxmemory") && help.contains("--cluster-node-timeout"),
        "settings are flags: {help}"
    );
    assert!(help.contains("--hold-limit <MILLISECONDS>") && help.contains("<everysec|always|no>"), "{help}");
    assert!(help.contains("Examples:\n  capstan node "), "{help}");
    let help = String::from_utf8_lossy(&capstan(&["--help"]).stdout).into_owned();
    assert!(help.contains("\nMonitoring:\n  status ") && help.matches("\nShell:").count() == 1, "{help}");
    assert!(exit_and_stderr(&["restore"]).1.contains("capstan backup restore"));
}

#[test]
#[ignore = "slow"]
fn help_fits_the_width_of_the_terminal() {
    let help = |path: &[String], flag: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_capstan"));
        let output = command.args(path).arg(flag).env_clear().env("COLUMNS", "80").output().expect("it runs");
        assert!(output.status.success(), "{path:?} {flag}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let reference = include_str!("../../docs/reference/flags.md");
    let paths = reference.lines().filter_map(|line| line.strip_prefix("## capstan "));
    let paths = Vec::from_iter(paths.map(|path| Vec::from_iter(path.split(' ').map(str::to_owned))));
    assert!(paths.len() > 40, "the reference names the subcommands");
    for path in paths.iter().chain([&Vec::new()]) {
        let text = help(path, "-h") + &help(path, "--help");
        let too_long = Vec::from_iter(text.lines().filter(|line| line.chars().count() > 80));
        assert_eq!(too_long, [""; 0], "capstan {path:?}");
    }
    let short = help(&["node".to_owned()], "-h");
    assert!(short.contains("--maxmemory ") && !short.contains("--lanes"), "{short}");
}

#[test]
fn completions_and_man_pages_cover_the_command_line() {
    for shell in ["bash", "zsh", "fish"] {
        let script = capstan(&["completion", shell]);
        let text = String::from_utf8_lossy(&script.stdout).into_owned();
        assert!(
            script.status.success() && text.contains("add-node") && text.contains("maxmemory"),
            "{shell}"
        );
    }
    let dir = tempfile::tempdir().expect("a directory");
    let pages = dir.path().join("man1");
    assert_eq!(exit_and_stderr(&["man", &pages.display().to_string()]).0, 0);
    for page in ["capstan.1", "capstan-create.1", "capstan-meta-members.1"] {
        assert!(pages.join(page).is_file(), "{page}");
    }
}

#[test]
fn unreachable_meta_group_is_named_and_nothing_is_sent() {
    // Port 1 is privileged, so nothing should be listening on it.
    for args in [
        &["status"][..],
        &["nodes"],
        &["settings", "set", "cluster-node-timeout", "4000"],
        &["join", "abcd", "--shard", "1"],
    ] {
        let args = [args, &["--meta", "127.0.0.1:1", "--timeout", "1"]].concat();
        let (code, said) = exit_and_stderr(&args);
        assert_eq!(code, 1, "{args:?}: {said}");
        assert!(
            said.contains("127.0.0.1:1") && said.contains("refused") && said.contains("--meta"),
            "{said}"
        );
    }
}

/// For `capstan outcome`, exit code 1 means that the request was refused. An unreachable meta group does not
/// show that.
#[test]
fn outcome_is_unknown_if_the_meta_group_is_unreachable() {
    let request = "00112233445566778899aabbccddeeff";
    let (code, said) = exit_and_stderr(&["outcome", request, "--meta", "127.0.0.1:1", "--patience", "1"]);
    assert_eq!(code, 3, "{said}");
    assert!(said.contains(request) && said.contains("127.0.0.1:1"), "{said}");
}

#[test]
fn a_secret_file_that_cannot_be_read_is_named() {
    let (code, said) = exit_and_stderr(&["status", "--secret-file", "nowhere"]);
    assert_eq!(code, 1);
    assert!(said.contains("nowhere") && said.contains("No such file"), "{said}");
}

#[test]
fn dev_refuses_what_is_too_large_and_taken_ports_before_it_makes_anything() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = dir.path().join("cluster").display().to_string();
    let (code, said) = exit_and_stderr(&["dev", "--shards", "26", "--dir", &cluster]);
    assert_eq!(code, 2);
    assert!(said.contains("1 to 50 data nodes") && !dir.path().join("cluster").exists(), "{said}");

    // Far below the ephemeral port range, so that no outgoing connection occupies another server's port.
    let taken = (21_000..22_000u16)
        .step_by(100)
        .find_map(|port| std::net::TcpListener::bind(("127.0.0.1", port)).ok());
    let taken = taken.expect("loopback");
    let port = taken.local_addr().expect("bound").port();
    // The occupied port is the first node's peer port.
    let (code, said) = exit_and_stderr(&["dev", "--port", &(port - 10_000).to_string(), "--dir", &cluster]);
    assert_eq!(code, 1, "{said}");
    assert!(said.contains(&port.to_string()) && said.contains("another --port"), "{said}");
    assert!(!dir.path().join("cluster/dev.json").exists());
}

#[test]
fn dev_in_a_container_needs_a_password() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = dir.path().join("cluster");
    let (code, said) = exit_and_stderr(&["dev", "--in-container", "--dir", &cluster.display().to_string()]);
    assert_eq!(code, 2);
    assert!(said.contains("CAPSTAN_REQUIREPASS") && !cluster.exists(), "{said}");
}

#[test]
fn invalid_node_setting_names_its_source() {
    let (code, said) = exit_and_stderr(&["node", "--port", "0", "--timeout", "never"]);
    assert_eq!(code, 2);
    assert!(said.contains("--timeout"), "{said}");
}

#[test]
fn cluster_node_requires_a_data_directory() {
    let (code, said) = exit_and_stderr(&["node", "--port", "0", "--meta", "127.0.0.1:1"]);
    assert!(code == 2 && said.contains("--dir"), "{code}: {said}");
}
