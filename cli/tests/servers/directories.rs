//! Helpers for starting servers on directories that already contain data.

use super::Servers;
use capstan_testkit::fleet::node_name;
use capstan_testkit::ports::port_of;
use capstan_testkit::process::utility;
use std::net::TcpStream;
use std::path::PathBuf;

impl Servers {
    /// Unpacks `archive` into the parent of the servers' directories, without starting any server.
    pub(crate) fn unpacked(archive: &str) -> Self {
        let servers = Self::empty();
        let tar = utility("tar").args(["-xzf", archive, "-C"]).arg(servers.fleet.root()).status();
        assert!(tar.expect("tar runs").success(), "{archive}");
        servers
    }

    /// Returns the path of a file or directory next to the servers' directories.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.fleet.path(name)
    }

    /// Returns the address of data node `number`, counted from 0.
    pub(crate) fn address(&self, number: u16) -> String {
        format!("127.0.0.1:{}", self.first + 9 + number)
    }

    /// Returns the `--dir` of the data node at `address`.
    pub(crate) fn dir(&self, address: &str) -> PathBuf {
        self.path(&node_name(port_of(address)))
    }

    /// Starts a server without `--meta`, and waits until it has loaded.
    pub(crate) fn standalone(&mut self, address: &str, flags: &[&str]) {
        self.start_node(address, flags);
        self.wait("it answers", |all| {
            TcpStream::connect(address).is_ok() && all.tell(address, "DBSIZE").starts_with(':')
        });
    }

    /// Starts a server without `--meta`, and waits until it refuses to run with the message `why`.
    pub(crate) fn standalone_is_refused(&mut self, address: &str, why: &str) {
        self.start_node(address, &[]);
        self.wait_for_log(address, why);
    }

    /// Waits until the log of the data node at `address` contains `text`.
    pub(crate) fn wait_for_log(&self, address: &str, text: &str) {
        self.wait(text, |all| all.fleet.log(&node_name(port_of(address))).contains(text));
    }

    /// Starts a data node of this meta group on its existing directory.
    pub(crate) fn node_at(&mut self, address: &str, flags: &[&str]) {
        let meta = self.fleet.meta_admin().meta;
        self.start_node(address, &[&["--meta", &meta], flags].concat());
    }
}
