//! Provides the `capstan` binary that tests start, and makes sure that it was built from the current sources.
//!
//! Cargo builds a binary only for the tests of the binary's own package. The other suites do not belong to that
//! package, so that a change to the servers does not compile them again. They ask cargo for the binary instead,
//! which takes a fraction of a second if the binary is up to date.

use crate::process::on_path;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// Prefixes of the variables that are set for a running test. Build scripts watch some of them, so a cargo that
/// inherited them would compile dependencies again.
const TEST_VARIABLES: [&str; 3] = ["CARGO_PKG_", "CARGO_MANIFEST_", "RUSTC_BOOTSTRAP"];

/// Returns the path of the `capstan` binary: `CAPSTAN_BIN` if set, else the binary of this program's own profile.
/// In a test, the first call builds that binary if it is missing or out of date.
pub fn capstan_binary() -> io::Result<PathBuf> {
    static BINARY: LazyLock<Result<PathBuf, String>> = LazyLock::new(locate);
    BINARY.clone().map_err(io::Error::other)
}

fn locate() -> Result<PathBuf, String> {
    // Cargo sets the second variable for the tests of the binary's own package.
    let mut named = ["CAPSTAN_BIN", "CARGO_BIN_EXE_capstan"].into_iter().filter_map(std::env::var_os);
    if let Some(path) = named.find(|path| !path.is_empty()).map(PathBuf::from) {
        return match path.is_file() || on_path(&path).is_some() {
            true => Ok(path),
            false => Err(format!(
                "CAPSTAN_BIN is {}, which does not exist: give an absolute path, because a test runs in its package's directory",
                path.display()
            )),
        };
    }
    // The directory at compile time is only a fallback, because cargo does not compile a copied checkout again.
    let package_dir = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    let program = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    // Tests are in `target/<profile>/build/<package>/<hash>/out`, and programs such as `capstan-bench` are in
    // `target/<profile>`.
    let build_dir =
        program.parent().filter(|dir| dir.ends_with("out")).and_then(|dir| dir.ancestors().nth(3));
    match build_dir.filter(|dir| dir.ends_with("build")).and_then(Path::parent) {
        Some(profile_dir) => build(Path::new(&package_dir), profile_dir, Stdio::inherit()),
        None => Some(program.with_file_name("capstan")).filter(|path| path.is_file()).ok_or_else(|| {
            format!("no capstan binary beside {}: build it, or name it in CAPSTAN_BIN", program.display())
        }),
    }
}

/// Builds the binary of the workspace that contains `source_dir` into `profile_dir`, such as `target/debug`, and
/// returns its path. Cargo's progress and errors go to `messages`.
fn build(source_dir: &Path, profile_dir: &Path, messages: Stdio) -> Result<PathBuf, String> {
    let mut cargo = Command::new(env!("CARGO"));
    // Selecting the whole workspace gives the dependencies the same features as in `cargo test`.
    cargo.args(["build", "--locked", "--workspace", "--bin", "capstan"]).args(output_flags(profile_dir));
    for (name, _) in std::env::vars_os() {
        if TEST_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let binary = profile_dir.join("capstan");
    let reason = match cargo.current_dir(source_dir).stdin(Stdio::null()).stderr(messages).status() {
        Ok(status) if status.success() => return Ok(binary),
        Ok(_) => "cargo has failed, and has printed why".to_owned(),
        Err(error) => format!("cargo does not start in {}: {error}", source_dir.display()),
    };
    Err(format!(
        "cannot build {}: {reason}. To test another binary, name it in CAPSTAN_BIN",
        binary.display()
    ))
}

/// Returns the flags with which cargo builds into `profile_dir`, which is `TARGET_DIR/[TRIPLE/]PROFILE`.
fn output_flags(profile_dir: &Path) -> Vec<&OsStr> {
    let profile = profile_dir.file_name().filter(|name| *name != "debug").unwrap_or("dev".as_ref());
    let mut flags = vec!["--profile".as_ref(), profile];
    let mut target_dir = profile_dir.parent().unwrap_or(profile_dir);
    let is_triple = |name: &&OsStr| name.to_string_lossy().contains("-unknown-linux-");
    if let Some(triple) = target_dir.file_name().filter(is_triple) {
        flags.extend(["--target".as_ref(), triple]);
        target_dir = target_dir.parent().unwrap_or(target_dir);
    }
    flags.extend(["--target-dir".as_ref(), target_dir.as_os_str()]);
    flags
}

#[cfg(test)]
mod tests {
    use super::{build, output_flags};
    use std::path::{Path, PathBuf};
    use std::process::{Command, Stdio};

    /// Writes a package whose binary `capstan` has `main_body` as its code, and builds it.
    fn build_package(dir: &Path, main_body: &str) -> Result<PathBuf, String> {
        let package = "name = 'capstan'\nversion = '0.0.0'\n";
        let manifest = format!("[package]\n{package}edition = '2024'\n[workspace]\n");
        std::fs::create_dir_all(dir.join("src")).unwrap();
        std::fs::write(dir.join("Cargo.toml"), manifest).unwrap();
        std::fs::write(dir.join("Cargo.lock"), format!("version = 4\n[[package]]\n{package}")).unwrap();
        std::fs::write(dir.join("src/main.rs"), format!("fn main() {{ {main_body} }}")).unwrap();
        build(dir, &dir.join("output/debug"), Stdio::null())
    }

    #[test]
    fn binary_is_built_again_after_its_source_changes() {
        let dir = tempfile::tempdir().unwrap();
        for code in [3, 4] {
            let binary = build_package(dir.path(), &format!("std::process::exit({code})")).unwrap();
            assert_eq!(Command::new(binary).status().unwrap().code(), Some(code));
        }
    }

    #[test]
    fn old_binary_is_not_used_if_the_source_does_not_compile() {
        let dir = tempfile::tempdir().unwrap();
        build_package(dir.path(), "").unwrap();
        let error = build_package(dir.path(), "not Rust").unwrap_err();
        assert!(error.starts_with("cannot build ") && error.contains("CAPSTAN_BIN"), "{error}");
    }

    #[test]
    fn flags_select_the_directory_of_the_test() {
        let flags = |dir: &str| output_flags(Path::new(dir)).join(" ".as_ref());
        assert_eq!(flags("/t/debug"), "--profile dev --target-dir /t");
        assert_eq!(flags("/t/optimised"), "--profile optimised --target-dir /t");
        assert_eq!(
            flags("/t/x86_64-unknown-linux-musl/release"),
            "--profile release --target x86_64-unknown-linux-musl --target-dir /t"
        );
    }
}
