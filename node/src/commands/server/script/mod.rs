//! Lua scripts and functions: EVAL, EVALSHA, FCALL, their read-only forms, and SCRIPT.
//!
//! `dispatch` has already locked the lanes of the declared keys when these commands run. `find` looks up the
//! code, `run` connects the interpreter to the commands, `lanes` locks further lanes on demand, and `long`
//! keeps a slow script from blocking other connections. `reach` decides which scripts must take the gate (a
//! node-wide lock) before they start.

mod admin;
mod confined;
mod find;
pub(crate) mod info;
mod lane_wait;
mod lanes;
pub(crate) mod long;
pub(crate) mod reach;
mod rows;
mod run;
#[cfg(test)]
mod tests;

pub(crate) use find::declared_flags;
pub(crate) use rows::{FUNCTION_KILL, FUNCTION_STATS, ROWS};

use crate::clients::scripts::Kind;
use crate::commands::session::ScriptState;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_engine::scripting::Reach;
use capstan_node_resp::Error;
use run::Run;

/// Whether the command is one of the `_RO` forms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Any,
    ReadOnly,
}

/// `EVAL script numkeys [key ...] [arg ...]`
fn eval(ctx: &mut Ctx<'_>, args: Args<'_>, form: Form) -> Outcome {
    let keys = key_count(args)?;
    let script = find::by_source(ctx, args.at(1))?;
    run_script(ctx, args, form, &script, keys)
}

/// `EVALSHA sha1 numkeys [key ...] [arg ...]`
fn evalsha(ctx: &mut Ctx<'_>, args: Args<'_>, form: Form) -> Outcome {
    let unknown = || Error::Custom("NOSCRIPT No matching script. Please use EVAL.".into());
    if args.at(1).len() != 40 {
        return Err(unknown());
    }
    let keys = key_count(args)?;
    let sha = ctx.session.scripts.source_digest.take().or_else(|| capstan_node_lua::Sha::parse(args.at(1)));
    let script = sha.and_then(|sha| find::by_digest(ctx.core, sha)).ok_or_else(unknown)?;
    run_script(ctx, args, form, &script, keys)
}

/// Refuses EVAL and EVALSHA on a connection that has asked for the Lua debugger, which Capstan lacks.
///
/// `redis-cli --ldb` hides the error from SCRIPT DEBUG, and tells its user that the script's writes will be
/// rolled back. Running the script would make them permanent.
pub(crate) fn check_debugger(state: &ScriptState) -> Result<(), Error> {
    if state.expects_debugger {
        return Err(Error::err(
            "The script was not run: this connection asked for the Lua debugger, which Capstan does not have. To run the \
             script and keep its writes, leave out --ldb or send SCRIPT DEBUG NO",
        ));
    }
    Ok(())
}

fn run_script(
    ctx: &mut Ctx<'_>,
    args: Args<'_>,
    form: Form,
    script: &find::FoundScript,
    keys: usize,
) -> Outcome {
    // `dispatch` has checked this already, except for a script in a transaction.
    check_debugger(&ctx.session.scripts)?;
    let find::FoundScript { cached, code } = script;
    let mut run = Run::begin(ctx, args, Kind::Eval, form, code.flags())?;
    run.progress.sha = Some(code.sha());
    run.slots.script = Some(cached.as_ref());
    let outcome = run.execute(|run, out| Ok(capstan_node_lua::eval(code, args, keys, run, out)));
    // A confined run tells nothing of the slots that the script uses elsewhere.
    if ctx.session.link.is_none() {
        cached.record_reach(Reach::OneSlot);
    }
    outcome
}

/// `FCALL function numkeys [key ...] [arg ...]`
fn fcall(ctx: &mut Ctx<'_>, args: Args<'_>, form: Form) -> Outcome {
    let libraries = ctx.core.engine.libraries.load();
    let (library, function) =
        libraries.function(args.at(1)).ok_or_else(|| Error::err("Function not found"))?;
    args.int(2).map_err(|_| Error::err("Bad number of keys provided"))?;
    let keys = key_count(args)?;
    let run = Run::begin(ctx, args, Kind::Function, form, Some(find::flags_of(function)))?;
    run.execute(|run, out| {
        let loaded = find::loaded(&libraries, library, run)?;
        let index = loaded.functions().iter().position(|there| there.name == function.name);
        let index = index.ok_or_else(|| Error::err("Function not found"))?;
        Ok(capstan_node_lua::fcall(&loaded, index, args, keys, run, out))
    })
}

fn key_count(args: Args<'_>) -> Result<usize, Error> {
    match usize::try_from(args.int(2)?) {
        Ok(keys) if keys <= args.len() - 3 => Ok(keys),
        Ok(_) => Err(Error::err("Number of keys can't be greater than number of args")),
        Err(_) => Err(Error::err("Number of keys can't be negative")),
    }
}
