//! `capstan join` and `capstan add-slots`: the individual requests on which `create` and `add-node` are
//! built.

use crate::admin::change::{Change, new_shard_id, print_dry_run, propose};
use crate::admin::client::connect;
use crate::admin::view::{self, Role, View};
use crate::admin::{admission, names};
use crate::args::scaling::{AddSlotsArgs, JoinArgs};
use crate::output::Ended;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::verb::Verb;
use capstan_proto::slot::SlotRange;

pub(super) async fn join(args: JoinArgs) -> Result<Ended, Ended> {
    let mut client = connect(&args.request.options)?;
    let view = View::fetch(&mut client).await?;
    let node = names::free_node(&view, &args.node).map_err(Ended::refused)?;
    let role = if args.shard.is_some() { Role::Replica } else { Role::Primary };
    let (view, note) = match admission::unassigned(&view, [node]).is_empty() {
        true => (view, None),
        false => admission::admit(&mut client, view, node, role, args.keys, &args.request.options).await?,
    };

    let (shard, said) = match &args.shard {
        None => (None, format!("{} is the primary of a new shard", view.address(node))),
        Some(text) => {
            let shard = names::shard(&view, text).map_err(Ended::refused)?;
            (Some(shard.0.to_vec().into()), format!("{} is a replica of shard {text}", view.address(node)))
        }
    };
    let said = [said].into_iter().chain(note).collect::<Vec<_>>().join("; ");
    if args.step.dry_run {
        return match view.topology.nodes.get(&node).and_then(|row| view.shard_number(row)) {
            Some(number) => {
                Err(Ended::refused(format!("{} is in shard {number} already", view.address(node))))
            }
            None => Ok(print_dry_run(&said, args.request.options.json)),
        };
    }
    let new_shard = if shard.is_some() { Vec::new() } else { new_shard_id().0.to_vec() };
    let verb = Verb::Join(v1::JoinVerb { node: node.0.to_vec().into(), shard, new_shard: new_shard.into() });
    let request_id = args.request.request_id;
    propose(&mut client, Change { verb, request_id, description: said, json: args.request.options.json })
        .await
}

pub(super) async fn add_slots(args: AddSlotsArgs) -> Result<Ended, Ended> {
    let runs: Result<Vec<_>, _> = args.slots.iter().map(|text| names::slots(text)).collect();
    let runs = runs.map_err(Ended::usage)?;
    let mut client = connect(&args.request.options)?;
    let view = View::fetch(&mut client).await?;
    let shard = names::shard(&view, &args.shard).map_err(Ended::refused)?;
    let said = format!("shard {} has {}", args.shard, view::runs(&runs));
    if args.step.dry_run {
        let mut slots = runs.iter().flat_map(|run| SlotRange { first: run.first, last: run.last }.slots());
        return match slots.find(|slot| view.topology.owner(*slot).is_some()) {
            Some(slot) => {
                Err(Ended::refused(format!("slot {slot} has an owner already: see `capstan slots`")))
            }
            None => Ok(print_dry_run(&said, args.request.options.json)),
        };
    }
    let runs = runs.iter().map(Into::into).collect();
    let verb = Verb::AddSlots(v1::AddSlotsVerb { shard: shard.0.to_vec().into(), runs });
    let request_id = args.request.request_id;
    propose(&mut client, Change { verb, request_id, description: said, json: args.request.options.json })
        .await
}
