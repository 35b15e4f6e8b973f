//! `import` and `compare`: their options, output and exit codes. The work is done by `capstan-import`.

mod compare;
mod import;

use crate::args::transfer::{Sides, TransferCommand};
use crate::config_file;
use crate::output::Ended;
use capstan_import::{Address, Endpoint, Renames, Selection};
use capstan_io::tls::{ClientOptions, Connector};
use capstan_node::config::Key;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Maximum size of a password file. A larger file is assumed to be the wrong file.
const PASSWORD_BYTES_MAX: u64 = 64 << 10;
/// The number of worker threads for `import` and `compare`. They run the replication links and node
/// connections alongside the main task.
const WORKERS: usize = 2;

/// Runs a subcommand to completion.
pub(crate) fn run(command: TransferCommand) -> Ended {
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build() {
            Ok(runtime) => runtime,
            Err(why) => return Ended::refused(format!("cannot start the async runtime: {why}")),
        };
    let ended = match command {
        TransferCommand::Import(args) => runtime.block_on(import::run(args)),
        TransferCommand::Compare(args) => runtime.block_on(compare::run(args)),
    };
    runtime.shutdown_background();
    ended.unwrap_or_else(|ended| ended)
}

/// Returns a future that completes on SIGINT or SIGTERM. After this call, neither signal terminates the
/// process.
fn interruption() -> Result<impl Future<Output = ()>, Ended> {
    let listen = |kind| signal(kind).map_err(|why| Ended::refused(format!("cannot handle signals: {why}")));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Builds the source, the target and the key selection from the flags.
fn read(sides: &Sides) -> Result<(Endpoint, Endpoint, Selection), Ended> {
    let source = endpoint(sides, "source", &sides.source, &sides.source_user, &sides.source_password_file)?;
    let source = Endpoint { renames: source_renames(sides).map_err(Ended::usage)?, ..source };
    let target = endpoint(sides, "target", &sides.target, &sides.target_user, &sides.target_password_file)?;
    let has_tls_flags =
        sides.cacert.is_some() || sides.cert.is_some() || sides.sni.is_some() || sides.insecure;
    if has_tls_flags && source.tls.is_none() && target.tls.is_none() {
        return Err(Ended::usage("TLS options are given, but no address starts with rediss://"));
    }
    let database = sides.db.map(|db| (db, sides.target_db.unwrap_or(db)));
    Ok((source, target, Selection { patterns: sides.patterns.clone(), database }))
}

/// Returns the renames of `--source-config`, followed by those of `--source-rename-command`.
fn source_renames(sides: &Sides) -> Result<Renames, String> {
    let mut renames = Renames::default();
    if let Some(path) = &sides.source_config {
        let bytes = config_file::bytes(path).map_err(|why| format!("{}: {why}", path.display()))?;
        let contents = config_file::contents(path, &bytes).map_err(|why| why.to_string())?;
        for entry in contents.entries.iter().filter(|entry| entry.name == Key::RenameCommand.row().name) {
            let added = entry.value.lines().try_for_each(|line| renames.add_directive(line));
            added.map_err(|why| entry.error(why).to_string())?;
        }
    }
    for [old_name, new_name] in sides.source_rename_command.as_chunks().0 {
        renames.add(old_name.as_bytes(), new_name.as_bytes());
    }
    Ok(renames)
}

fn endpoint(
    sides: &Sides,
    name: &'static str,
    address: &str,
    user: &Option<String>,
    password_file: &Option<std::path::PathBuf>,
) -> Result<Endpoint, Ended> {
    let address: Address =
        address.parse().map_err(|why| Ended::usage(format!("the address of the {name} {why}")))?;
    let password = match password_file {
        Some(path) => Some(read_password(path)?),
        None => {
            std::env::var_os(format!("CAPSTAN_{}_PASSWORD", name.to_uppercase())).map(OsStringExt::into_vec)
        }
    };
    let options = ClientOptions {
        ca: sides.cacert.clone(),
        cert: sides.cert.clone(),
        key: sides.key.clone(),
        server_name: sides.sni.clone(),
        insecure: sides.insecure,
    };
    Ok(Endpoint {
        name,
        address: address.server,
        user: user.clone().or(address.user),
        password: password.filter(|password| !password.is_empty()),
        tls: address.is_tls.then(|| Connector::new(&options)).transpose().map_err(Ended::usage)?,
        timeout: Duration::from_secs(sides.timeout),
        renames: Renames::default(),
    })
}

/// Reads a password file, stripping a byte order mark and a final line break.
fn read_password(path: &Path) -> Result<Vec<u8>, Ended> {
    let bad = |why: String| Ended::usage(format!("cannot read the password file {}: {why}", path.display()));
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    file.and_then(|file| file.take(PASSWORD_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|why| bad(why.to_string()))?;
    if bytes.len() as u64 > PASSWORD_BYTES_MAX {
        return Err(bad(format!("it has more than {PASSWORD_BYTES_MAX} bytes")));
    }
    let password = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    let password =
        password.strip_suffix(b"\n").map_or(password, |line| line.strip_suffix(b"\r").unwrap_or(line));
    if password.is_empty() { Err(bad("it is empty".into())) } else { Ok(password.to_vec()) }
}
