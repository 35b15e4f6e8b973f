//! Servers on directories that have data before they start.

use super::Servers;
use capstan_testkit::fleet::node_name;
use capstan_testkit::ports::port_of;
use capstan_testkit::process::utility;
use std::net::TcpStream;
use std::path::PathBuf;

impl Servers {
    /// Nothing runs yet, and this archive is unpacked where the servers' directories are.
    pub(crate) fn unpacked(archive: &str) -> Self {
        let servers = Self::empty();
        let tar = utility("tar").args(["-xzf", archive, "-C"]).arg(servers.fleet.root()).status();
        assert!(tar.expect("tar runs").success(), "{archive}");
        servers
    }

    /// A file or directory beside the servers' directories.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.fleet.path(name)
    }

    /// The address of the data node with this number, from 0 on.
    pub(crate) fn address(&self, number: u16) -> String {
        format!("127.0.0.1:{}", self.first + 9 + number)
    }

    /// The `--dir` of the data node at this address.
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

    /// Starts a server without `--meta`, and waits until it has said why it does not run.
    pub(crate) fn standalone_is_refused(&mut self, address: &str, why: &str) {
        self.start_node(address, &[]);
        self.wait(why, |all| all.fleet.log(&node_name(port_of(address))).contains(why));
    }

    /// Starts a data node of this meta group on whatever its directory holds.
    pub(crate) fn node_at(&mut self, address: &str, flags: &[&str]) {
        let meta = self.fleet.meta_admin().meta;
        self.start_node(address, &[&["--meta", &meta], flags].concat());
    }
}
