//! DEBUG, for tools and tests: refused unless `enable-debug-command` allows it, as in Redis 7.

mod digest;

use crate::commands::framework::help;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use capstan_node_engine::config::Key;
use capstan_node_resp::Error;
use rustix::process::{Signal, getpid, kill_process};

/// Defaults for the DEBUG rows.
const BASE: Spec = Spec {
    group: Group::Server,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    ..Spec::DEFAULT
};

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "debug",
    arity: -2,
    flags: BASE.flags.union(Flags::SYSTEM),
    complexity: "That of the subcommand",
    summary: "Runs debugging subcommands, if enable-debug-command allows it",
    subcommands: &[
        Spec {
            name: "digest-value",
            container: "debug",
            arity: -2,
            flags: BASE.flags.union(Flags::LONG).union(Flags::WHOLE_NODE),
            complexity: "O(n), n = bytes of the values",
            summary: "Returns a digest of each key's value, for comparing copies",
            args: &[Arg::string("key").optional().multiple()],
            run: Handler::Node(digest_value),
            ..BASE
        },
        Spec {
            name: "help",
            container: "debug",
            arity: 2,
            summary: "Lists these subcommands",
            run: Handler::Node(show_help),
            ..BASE
        },
        Spec {
            name: "segfault",
            container: "debug",
            arity: 2,
            summary: "Crashes the server process as a segmentation fault would",
            run: Handler::Node(segfault),
            ..BASE
        },
    ],
    ..BASE
}];

fn digest_value(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    allowed(ctx)?;
    digest::of_values(ctx, args)
}

fn show_help(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    allowed(ctx)?;
    help::show(&mut ctx.narrow(), args)
}

/// Crashes the process with SIGSEGV, for testing crash handling.
fn segfault(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    allowed(ctx)?;
    // Send the signal twice: the first one may only uninstall Rust's stack overflow handler.
    for _ in 0..2 {
        let _ = kill_process(getpid(), Signal::SEGV);
    }
    std::process::abort()
}

/// Fails unless `enable-debug-command` allows DEBUG for this client.
fn allowed(ctx: &Ctx<'_>) -> Outcome {
    let is_local =
        || ctx.session.client.as_ref().is_none_or(|client| client.from.ip().to_canonical().is_loopback());
    match &*ctx.core.config().shown(Key::EnableDebugCommand) {
        "yes" => Ok(()),
        "local" if is_local() => Ok(()),
        _ => Err(Error::err(
            "DEBUG command not allowed: start the node with enable-debug-command yes, or local for clients of its machine",
        )),
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn values_have_the_digests_of_redis() {
        let mut node = TestNode::new();
        for refused in ["DIGEST-VALUE s", "HELP", "SEGFAULT"] {
            let reply = node.run_line(&format!("DEBUG {refused}"));
            assert!(reply.starts_with("-ERR DEBUG command not allowed"), "{refused}: {reply}");
        }
        node.allow_debug();
        for line in [
            "SET s text",
            "RPUSH l a b 3",
            "HSET h f v g 7",
            "SADD i 1 2 3",
            "SADD t a b",
            "ZADD z 1.5 a 2 b",
            "SET e x EX 1000",
        ] {
            node.run_line(line);
        }
        // The replies of Redis 7.0.15 after the same commands.
        let digests = [
            "2ce3f57ae020966eb041fa6a47e5221ee0d42d6b",
            "09eb1fc9381ee92790d59930ab462945f8cd948b",
            "42e8aee1f7247f7f7997132f31f0ea5085e70d29",
            "2a462a3f51a1db89738ebbeef0c47ce1bbc85246",
            "dd99329063ca0f1f28df2ac68d94b82fd95501c6",
            "445b877af3c3ec83af30529ddbbdda3185172254",
            "0745672cb1bf060476eedeb8a28f5ffe1ff5a2be",
            "0000000000000000000000000000000000000000",
        ];
        let want = digests.map(|digest| format!("+{digest}\\r\\n")).concat();
        assert_eq!(node.run_line("DEBUG DIGEST-VALUE s l h i t z e none"), format!("*8\\r\\n{want}"));
        assert_eq!(node.run_line("DEBUG DIGEST-VALUE"), "*0\\r\\n");
    }
}
