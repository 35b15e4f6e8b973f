//! ACL SETUSER, DELUSER, LOAD and SAVE.
//!
//! In a cluster, this node computes the new users, and the meta group commits them unless the same users have
//! changed meanwhile. In that case the node computes them again.
//!
//! In a cluster, a client may send a change to every node. That does no harm, but only the first ACL DELUSER
//! counts the user. The history names the users of each change, never their rules.

use crate::acl::table::{Table, UserMap};
use crate::acl::user::{User, check_name};
use crate::acl::{Acl, file};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::login::{WaitingLogin, refresh};
use crate::commands::{Args, Ctx, Outcome};
use crate::control::admin::{AdminError, MetaRequest};
use crate::core::NodeCore;
use capstan_node_engine::config::{Change, Key, Mode, Value};
use capstan_node_resp::Error;
use capstan_node_resp::args::OwnedArgs;
use capstan_proto::users::{Conflict, DEFAULT_USER};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long a change of ACL users is retried if this node has not registered with the meta group yet, or if
/// the change conflicts with another.
const RETRY_WITHIN: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A change of ACL users that a client requests.
enum UserRequest {
    Set(OwnedArgs),
    Delete(OwnedArgs),
    Load(UserMap),
}

impl UserRequest {
    /// Computes the ACL users that result from applying this request to `table`. Returns them with the
    /// encoded reply.
    fn apply(&self, acl: &Acl, table: &Table) -> Result<(UserMap, Vec<u8>), Error> {
        let ok = b"+OK\r\n".to_vec();
        match self {
            Self::Load(users) => Ok((table.add_default_user(users.clone(), &acl.catalog), ok)),
            Self::Set(args) => {
                let (args, reader, mut users) = (args.args(), acl.reader(), table.users.clone());
                let name = check_name(args.at(2)).map_err(refused)?;
                let old = users.get(name).map_or_else(|| User::new(name, &reader), |old| User::clone(old));
                users.insert(
                    name.to_owned(),
                    Arc::new(old.with_rules(&reader, args.from(3)).map_err(refused)?),
                );
                Ok((users, ok))
            }
            Self::Delete(args) => {
                let mut users = table.users.clone();
                for name in args.args().from(2).filter_map(|name| std::str::from_utf8(name).ok()) {
                    if name == DEFAULT_USER {
                        return Err(refused(Conflict::DefaultUser));
                    }
                    users.remove(name);
                }
                let reply = format!(":{}\r\n", table.users.len() - users.len());
                Ok((users, reply.into_bytes()))
            }
        }
    }
}

fn refused(why: impl ToString) -> Error {
    Error::err(why.to_string())
}

/// `ACL SETUSER username [rule ...]`
pub(super) fn setuser(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    change(ctx, UserRequest::Set(args.to_owned()))
}

/// `ACL DELUSER username [username ...]`
pub(super) fn deluser(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    change(ctx, UserRequest::Delete(args.to_owned()))
}

/// `ACL LOAD`
pub(super) fn load(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let users = ctx.core.acl.read_file(&acl_file(ctx)?).map_err(|why| {
        refused(format!(
            "{why} WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
        ))
    })?;
    change(ctx, UserRequest::Load(users))
}

/// `ACL SAVE`
pub(super) fn save(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let path = acl_file(ctx)?;
    ctx.core.acl.write_file(&path).map_err(|error| {
        tracing::warn!(file = %path.display(), %error, "ACL SAVE failed");
        refused(
            "There was an error trying to save the ACLs. Please check the server logs for more information",
        )
    })?;
    ctx.out.ok();
    Ok(())
}

fn acl_file(ctx: &Ctx<'_>) -> Result<PathBuf, Error> {
    ctx.core.acl.file().ok_or_else(|| {
        refused(
            "This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
             command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store \
             users in the Redis configuration.",
        )
    })
}

fn change(ctx: &mut Ctx<'_>, request: UserRequest) -> Outcome {
    let (core, acl) = (ctx.core, &*ctx.core.acl);
    if core.engine.mode == Mode::Emulated {
        let reply = acl.try_change(|table| {
            request.apply(acl, table).map(|(users, reply)| (table.with_users(users), reply))
        })?;
        ctx.out.raw(&reply);
        refresh(core, ctx.session, core.now());
        return Ok(());
    }
    if !ctx.within.may_wait() {
        return Err(refused("the ACL users of a cluster cannot be changed inside a transaction"));
    }
    let core = core.me.upgrade().ok_or_else(|| refused("this node is stopping"))?;
    let login = WaitingLogin::of(&ctx.session.login);
    let answer = async move { Answer::without_data(commit(core, login, Arc::new(request)).await.map(Some)) };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
    Ok(())
}

/// Commits a change of ACL users through the meta group. Returns the reply once no node checks commands
/// against the old ACL users any more.
async fn commit(
    core: Arc<NodeCore>,
    login: WaitingLogin,
    request: Arc<UserRequest>,
) -> Result<Vec<u8>, Error> {
    let began = core.now();
    loop {
        let (acl, request) = (Arc::clone(&core.acl), Arc::clone(&request));
        let table = Arc::clone(&acl.table());
        if !login.is_valid_in(&table) {
            return Err(refused("ACL failed: your user or its password has changed meanwhile: log in again"));
        }
        let computed = tokio::task::spawn_blocking(move || {
            let (users, reply) = request.apply(&acl, &table)?;
            table.change_to(&users, &acl.catalog).map(|change| (change, reply)).map_err(refused)
        });
        let (change, reply) = computed.await.map_err(refused)??;
        let error = match core.control.admin.get() {
            // The first committed change switches the cluster to using ACL users. Do not make that switch for
            // a command that changes nothing.
            Some(_) if change.is_first && change.edits.is_empty() => return Ok(reply),
            Some(admin) => match admin.change(MetaRequest::Users(change)).await {
                Ok(_) => return Ok(reply),
                Err(AdminError::Outdated) => AdminError::Outdated,
                Err(error) => return Err(error.reply("ACL")),
            },
            None => AdminError::Unreachable("this node has not registered yet".to_owned()),
        };
        if core.now().since(began) >= RETRY_WITHIN {
            return Err(error.reply("ACL"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Prepares for CONFIG REWRITE. On a standalone node without an `aclfile`, copies the ACL users into the
/// `user` setting. Restricts the configuration file's permissions if it will contain a password.
pub(crate) fn before_rewrite(core: &NodeCore) {
    let (acl, config, table) = (&core.acl, core.config(), core.acl.table());
    if core.engine.mode == Mode::Emulated && acl.file().is_none() {
        let written = |users| file::write_setting(&table.add_default_user(users, &acl.catalog));
        let all = file::write_setting(&table.users);
        if !file::read_setting(&config.text(Key::User), &config.text(Key::Role), &acl.reader())
            .is_ok_and(|users| written(users) == all)
        {
            // Omit the default user's line if it only repeats `requirepass`. That line would keep the current
            // password in force after `requirepass` is edited.
            let implied = written(UserMap::new());
            let lines = Vec::from_iter(all.lines().filter(|line| *line != implied)).join("\n");
            config.apply(vec![Change { key: Key::User, value: Value::Text(lines), raised_from: None }]);
        }
    }
    let is_secret = |key| matches!(key, Key::User | Key::Requirepass);
    if config.unsaved().iter().any(|(row, value)| is_secret(row.key) && !value.is_empty())
        && let Some(path) = config.file()
    {
        acl.restrict(&path);
    }
}
