//! Users on disk: the operator's `aclfile`, and the file `users`, in which a cluster node saves the cluster's
//! users.
//!
//! A node confirms a change to the meta leader only after it is in `users`, so a restart cannot bring older
//! users back. The functions here block on disk I/O.

use super::lease::Lease;
use super::table::UserMap;
use super::{Acl, file};
use capstan_node_engine::config::{Config, Key, Mode};
use capstan_proto::ids::Version;
use capstan_proto::users::{self, Stage, Users};
use std::io;
use std::path::{Path, PathBuf};

/// The name of the file in the data directory that holds the cluster's ACL users.
const USERS_FILE: &str = "users";

fn acl_file(config: &Config) -> Option<PathBuf> {
    config.path(Key::Aclfile).map(|name| Path::new(&*config.text(Key::Dir)).join(name))
}

impl Acl {
    /// Returns the path of the `aclfile`, if one is configured. As in Redis, a relative path starts at the
    /// data directory.
    #[must_use]
    pub fn file(&self) -> Option<PathBuf> {
        acl_file(&self.engine.config)
    }

    /// Reads the users that `config` defines. Fails if other hosts could use `default` without a password.
    pub(crate) fn read_configured(&self, config: &Config) -> Result<UserMap, String> {
        let (lines, roles) = (config.text(Key::User), config.text(Key::Role));
        let users = match acl_file(config) {
            Some(_) if !lines.is_empty() => {
                return Err("both aclfile and user lines are configured: use only one of them".to_owned());
            }
            Some(_) if !roles.is_empty() => {
                return Err(
                    "both aclfile and role lines are configured: move the roles to the aclfile".to_owned()
                );
            }
            Some(path) => self.read_file(&path)?,
            None => file::read_setting(&lines, &roles, &self.reader())?,
        };
        // On a standalone node, the rules of a configured default user replace `requirepass`.
        let default = users.get(users::DEFAULT_USER);
        let has_requirepass =
            !config.text(Key::Requirepass).is_empty() && (config.in_cluster() || default.is_none());
        if !config.listens_on_loopback_only()
            && !has_requirepass
            && default.is_none_or(|user| user.accepts(None))
        {
            let why = "bind: beyond loopback the default user needs a password: set requirepass, or give it one in its rules";
            return Err(why.to_owned());
        }
        Ok(users)
    }

    /// Reads the users from an ACL file.
    pub fn read_file(&self, path: &Path) -> Result<UserMap, String> {
        let name = path.display().to_string();
        let text =
            self.engine.env.disk.read(path).and_then(|text| text.ok_or(io::ErrorKind::NotFound.into()));
        let text = text.map_err(|error| format!("Error loading ACLs, opening file '{name}': {error}."))?;
        file::read(&name, &text, &self.reader())
    }

    /// Writes the users in force into an ACL file.
    pub fn write_file(&self, path: &Path) -> io::Result<()> {
        let _alone = self.saving.lock();
        self.restrict(path);
        self.engine.env.disk.rewrite(path, &file::write(&self.table().users))
    }

    /// Sets an operator's file to mode 600, before password hashes are written to it.
    pub fn restrict(&self, path: &Path) {
        if let Err(error) = self.engine.env.disk.restrict(path) {
            tracing::warn!(file = %path.display(), %error, "cannot set mode 600 on a file with password hashes");
        }
    }

    /// Installs the ACL users from the configuration, and then any cluster-wide users that the node saved
    /// before it restarted, which take precedence. Runs before the first client is accepted. An error
    /// explains why the node cannot start.
    pub fn start(&self) -> Result<(), String> {
        let config = &self.engine.config;
        let configured = self.read_configured(config)?;
        if !configured.is_empty() {
            self.change(|table| table.with_users(table.add_default_user(configured.clone(), &self.catalog)));
            // This cannot fail, because no other code sets `configured`.
            let _ = self.configured.set(configured);
        }
        self.load_saved();
        Ok(())
    }

    /// Returns the path of the `users` file. Returns `None` for a standalone node, a node without a data
    /// directory, or a simulated node.
    fn saved_path(&self) -> Option<PathBuf> {
        let (engine, dir) = (&self.engine, self.engine.config.text(Key::Dir));
        let has_file = engine.mode == Mode::Cluster && !dir.is_empty() && !engine.env.disk.inline();
        has_file.then(|| Path::new(&*dir).join(USERS_FILE))
    }

    fn load_saved(&self) {
        let Some(path) = self.saved_path() else { return };
        let read = self.engine.env.disk.read(&path).map_err(|error| error.to_string());
        let decode = |bytes: Vec<u8>| users::decode(&bytes).map_err(|why| why.to_string());
        match read.and_then(|bytes| bytes.map(decode).transpose()) {
            Ok(None) => {}
            Ok(Some((users, version))) => self.follow(&users, version),
            Err(why) => {
                tracing::warn!(file = %path.display(), why, "cannot read the ACL users: clients are refused until the meta group sends them");
                self.expect_users(true);
            }
        }
    }

    /// Checks the saved ACL users against the rest of the data directory, before the data is loaded. Drops
    /// them if the node has never belonged to a cluster (`is_new`). If they are missing although `cached`,
    /// from the saved cluster state, shows that the cluster has users, refuses clients until they arrive.
    pub(crate) fn check_saved(&self, cached: &Users, is_new: bool) -> io::Result<()> {
        let table = self.table();
        let has_kept = table.is_unknown || table.cluster.stage() != Stage::Unused;
        if is_new && has_kept {
            // The saved users may be another cluster's, and their version could make this node ignore all of
            // this cluster's changes.
            tracing::warn!(
                "this is a new node: dropping the ACL users that an earlier one left in its directory"
            );
            self.save(&Users::default(), Version::default())?;
            let configured = self.configured.get().cloned().unwrap_or_default();
            self.change(|table| table.without_cluster(configured, &self.catalog));
            self.with_lease(|lease| *lease = Lease::default());
        } else if !has_kept && cached.stage() != Stage::Unused {
            tracing::warn!(
                file = USERS_FILE,
                "the ACL users are missing: clients are refused until the meta group sends them"
            );
            self.expect_users(true);
        }
        Ok(())
    }

    /// Writes the cluster's ACL users into the data directory.
    pub(crate) fn save(&self, users: &Users, version: Version) -> io::Result<()> {
        let Some(path) = self.saved_path() else { return Ok(()) };
        self.engine.env.disk.replace(&path, &users::encode(users, version))
    }
}
