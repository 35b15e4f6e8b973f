//! Servers on directories that have data before they start.

use super::{Running, Servers, free_ports, port_of};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

impl Servers {
    /// Nothing runs yet, and this archive is unpacked where the servers' directories are.
    pub(crate) fn unpacked(archive: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let tar = Command::new("tar").args(["-xzf", archive, "-C"]).arg(folder.path()).status();
        assert!(tar.expect("tar runs").success(), "{archive}");
        Self { folder, first: free_ports(), metas: Vec::new(), nodes: Vec::new(), env: Vec::new() }
    }

    /// A file or directory beside the servers' directories.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The address of the data node with this number, from 0 on.
    pub(crate) fn address(&self, number: u16) -> String {
        format!("127.0.0.1:{}", self.first + 9 + number)
    }

    /// The `--dir` of the data node at this address.
    pub(crate) fn dir(&self, address: &str) -> PathBuf {
        self.path(&format!("node-{}", port_of(address)))
    }

    /// Starts a server without `--meta`, and waits until it has loaded.
    pub(crate) fn standalone(&mut self, address: &str, flags: &[&str]) {
        self.start_on(address, &self.dir(address), flags);
        self.wait("it answers", |all| {
            TcpStream::connect(address).is_ok() && all.tell(address, "DBSIZE").starts_with(':')
        });
    }

    /// Starts a server without `--meta`, and waits until it has said why it does not run.
    pub(crate) fn standalone_is_refused(&mut self, address: &str, why: &str) {
        let dir = self.dir(address);
        self.start_on(address, &dir, &[]);
        self.wait(why, |_| {
            std::fs::read_to_string(dir.with_extension("log")).is_ok_and(|log| log.contains(why))
        });
    }

    /// Starts a data node of this meta group on whatever its directory holds.
    pub(crate) fn node_at(&mut self, address: &str, flags: &[&str]) {
        let meta = self.group();
        self.start_on(address, &self.dir(address), &[&["--meta", &meta], flags].concat());
    }

    fn start_on(&mut self, address: &str, dir: &Path, flags: &[&str]) {
        let port = port_of(address);
        let child = self.spawn(&[&["node", "--port", &port.to_string()], flags].concat(), dir);
        self.nodes.push(Running { port, child });
    }
}
