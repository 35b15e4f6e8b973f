//! `capstan`: the one product binary. `node` and `meta` serve, `dev` runs a whole cluster on this machine and
//! `machine` its part of one; every other subcommand asks or tells a meta group something and ends.
//!
//! Only reading the command line, starting a runtime and the exit code are decided here.
#![forbid(unsafe_code)]

mod admin;
mod args;
mod aside;
mod dev;
mod inspect;
mod keeper;
mod logging;
mod machine;
mod manual;
mod notify;
mod output;
mod secret;
mod servers;
mod stops;
mod supervisor;

use args::Verb;
use output::Ended;
use std::process::ExitCode;
use supervisor::Announce;

#[global_allocator]
static ALLOCATOR: capstan_node::store::raw::Heap = capstan_node::store::raw::Heap;

fn main() -> ExitCode {
    let (cli, settings) = args::read();
    logging::start(&cli);
    let ended = match cli.die_with.map(servers::die_with) {
        None => run(cli.verb, settings, Announce::Nothing),
        Some(Ok(())) => run(cli.verb, settings, Announce::Workers),
        Some(Err(ended)) => ended,
    };
    let ended = match ended {
        Ended::Anew => servers::start_anew(),
        ended => ended,
    };
    let code = match ended {
        Ended::Well | Ended::Anew => ExitCode::SUCCESS,
        Ended::Said { code } => ExitCode::from(code),
        Ended::Badly { code, message } => {
            logging::error(&message);
            ExitCode::from(code as u8)
        }
    };
    logging::end();
    code
}

fn run(verb: Verb, settings: args::Settings, announce: Announce) -> Ended {
    match verb {
        Verb::Node(args) => servers::node(args, settings, announce),
        Verb::Meta(args) => match args.verb {
            Some(verb) => admin::run(admin::Verb::Members(verb)),
            None => servers::meta(args.server, announce),
        },
        Verb::Dev(args) => dev::run(args),
        Verb::Machine(args) => machine::run(args, settings),
        Verb::Status(args) => admin::run(admin::Verb::Status(args)),
        Verb::Nodes(args) => admin::run(admin::Verb::Nodes(args)),
        Verb::Shards(args) => admin::run(admin::Verb::Shards(args)),
        Verb::Slots(args) => admin::run(admin::Verb::Slots(args)),
        Verb::History(args) => admin::run(admin::Verb::History(args)),
        Verb::Settings(args) => admin::run(admin::Verb::Settings(args)),
        Verb::Join(args) => admin::run(admin::Verb::Join(args)),
        Verb::AddSlots(args) => admin::run(admin::Verb::AddSlots(args)),
        Verb::MoveSlots(args) => admin::run(admin::Verb::MoveSlots(args)),
        Verb::Migrations(args) => admin::run(admin::Verb::Migrations(args)),
        Verb::Failover(args) => admin::run(admin::Verb::Failover(args)),
        Verb::Drain(args) => admin::run(admin::Verb::Drain(args)),
        Verb::Lost(args) => admin::run(admin::Verb::Lost(args)),
        Verb::Outcome(args) => admin::run(admin::Verb::Outcome(args)),
        Verb::Operator(verb) => admin::run(admin::Verb::Operator(verb)),
        Verb::Inspect(args) => inspect::run(args),
        Verb::Aside(args) => aside::run(args),
        Verb::Completion(args) => manual::completion(args.shell),
        Verb::Man(args) => manual::pages(&args.dir),
    }
}
