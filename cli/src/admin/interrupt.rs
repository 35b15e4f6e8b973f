//! What Ctrl-C leaves behind. Pure: a verb only asks and waits, so what it has asked for goes on without it, and whoever
//! stops it hears how to look after that, or to take it back.

use super::Verb;
use crate::args::backup::BackupVerb;
use crate::args::operator::OperatorVerb;
use crate::output::{self, Code, Ended};
use capstan_proto::env::UnixMs;

/// How a verb ends that was begun `now` and is stopped from the keyboard.
pub(super) fn left_behind(verb: &Verb, now: UnixMs) -> Ended {
    let goes_on = match verb {
        Verb::Status(args) if args.watch => return Ended::Well,
        Verb::History(args) if args.follow => return Ended::Well,
        Verb::Migrations(args) if args.watch => return Ended::Well,
        Verb::Status(_)
        | Verb::Nodes(_)
        | Verb::Shards(_)
        | Verb::Slots(_)
        | Verb::History(_)
        | Verb::Outcome(_)
        | Verb::Operator(OperatorVerb::Topology(_) | OperatorVerb::Diff(_))
        | Verb::Operator(OperatorVerb::Check(_) | OperatorVerb::Why(_) | OperatorVerb::Verify(_)) => {
            return Ended::Said { code: Code::Interrupted as u8 };
        }
        Verb::MoveSlots(_) | Verb::Migrations(_) => {
            "a migration that has begun goes on; `capstan migrations` shows it, and `--cancel` gives it up"
        }
        Verb::Failover(_) => "a failover that has begun goes on; `capstan failover SHARD --end` gives it up",
        Verb::Operator(OperatorVerb::RollingRestart(args)) => {
            let since = output::time(args.since.unwrap_or(now).0);
            return interrupted(&format!(
                "who was told to restart does; `capstan rolling-restart --since {since}` goes on from here"
            ));
        }
        Verb::Operator(OperatorVerb::Create(_) | OperatorVerb::Adopt(_)) => {
            "the same command again finishes what is missing"
        }
        Verb::Operator(OperatorVerb::AddNode(_) | OperatorVerb::Replicate(_)) => {
            "a node that has joined is copied to all the same; `capstan nodes` shows it"
        }
        Verb::Operator(OperatorVerb::Reshape(_)) => {
            "what has begun goes on (`capstan migrations`), and nothing else begins; the same command does the rest"
        }
        Verb::Operator(OperatorVerb::Backup(args)) => match args.verb {
            BackupVerb::Create(_) => "there is no backup, and nothing goes on",
            BackupVerb::Restore(_) => {
                "a part may be restored; the same command with --replace does all of it"
            }
            BackupVerb::AcceptPartial(_) => "it may be accepted: `capstan check` tells",
            BackupVerb::List { .. } | BackupVerb::Verify { .. } => "nothing was changed",
        },
        Verb::Drain(_) => "the node stays drained; `capstan drain NODE --end` takes that back",
        Verb::Lost(_) => "nothing was given up unless the history says so: ask again to go on",
        Verb::Settings(_) | Verb::Join(_) | Verb::AddSlots(_) | Verb::Members(_) => {
            "what was asked for may be done: `capstan history` tells"
        }
    };
    interrupted(goes_on)
}

fn interrupted(goes_on: &str) -> Ended {
    Ended::Badly { code: Code::Interrupted, message: format!("interrupted: {goes_on}") }
}
