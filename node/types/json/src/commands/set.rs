//! The commands that store values: JSON.SET, MSET and MERGE.

use super::deep_paths::create_in_replay;
use super::plan::{Plan, Targets, room};
use super::update::{plan_each, write};
use super::{bare_error, parse_value, path_arg, reword_wrong_type, wrong_arity};
use crate::change::{Action, Change, Event};
use crate::limits::{CHANGES_BYTES_MAX, DOCUMENT_BYTES_MAX, Exceeded};
use crate::location::{Location, Step};
use crate::packed::{self, Builder};
use crate::path::{Path, PathText};
use crate::precision::Precision;
use crate::tree::Document;
use crate::value::{Json, Shape};
use capstan_node_datatype::command::{Args, Context, IfMissing, Node, Outcome};
use capstan_node_datatype::resp::Error;
use capstan_node_datatype::resp::key::Key;
use std::collections::BTreeMap;

/// When JSON.SET stores its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Condition {
    #[default]
    Always,
    IfAbsent,
    IfPresent,
}

#[derive(Debug, Default)]
struct Options {
    condition: Condition,
    precision: Option<Precision>,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let (mut options, mut at) = (Self::default(), 4);
        while at < args.len() {
            if args.is(at, "NX") && options.condition == Condition::Always {
                options.condition = Condition::IfAbsent;
            } else if args.is(at, "XX") && options.condition == Condition::Always {
                options.condition = Condition::IfPresent;
            } else if args.is(at, "FPHA") {
                at += 1;
                let name = args.get(at).ok_or_else(|| wrong_arity(args))?;
                options.precision =
                    Some(Precision::from_name(name).ok_or_else(|| Error::err("invalid FPHA type"))?);
            } else {
                check_format(args, at)?;
                at += 1;
            }
            at += 1;
        }
        Ok(options)
    }

    fn parse_value(&self, node: &dyn Node, text: &[u8]) -> Result<Vec<u8>, Error> {
        let value = parse_value(node, text)?;
        let Some(precision) = self.precision else { return Ok(value) };
        match precision.round_arrays(&value) {
            Some(rounded) if rounded.len() > DOCUMENT_BYTES_MAX => Err(Exceeded::DocumentSize.into()),
            Some(rounded) => Ok(rounded),
            None => Err(Error::err(format!("value out of range for {}", precision.type_name()))),
        }
    }
}

/// Checks that a FORMAT option is at `at`. Both formats mean JSON text.
fn check_format(args: Args<'_>, at: usize) -> Outcome {
    if !args.is(at, "FORMAT") {
        Err(Error::Syntax)
    } else if at + 1 == args.len() {
        Err(wrong_arity(args))
    } else if args.is(at + 1, "JSON") || args.is(at + 1, "STRING") {
        Ok(())
    } else {
        Err(Error::err("wrong format"))
    }
}

pub(super) fn set(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (key, path, options) = (args.key(0), path_arg(args, 2)?, Options::parse(args)?);
    // A key of another type is reported before an invalid value.
    let value = options.parse_value(ctx.node, args.at(3));
    let is_stored = if path.is_root() {
        set_root(ctx, key, value, options.condition)?
    } else {
        if options.condition != Condition::IfPresent {
            create_in_replay(ctx, key, path, None)?;
        }
        write(ctx, key, Event::Set, IfMissing::Ignore, |root, plan| {
            plan_set(root, path, &value?, options.condition, plan)?;
            Ok(!plan.is_empty())
        })?
    };
    reply_stored(ctx, is_stored)
}

fn reply_stored(ctx: &mut Context<'_>, is_stored: bool) -> Outcome {
    if is_stored {
        ctx.out.ok();
    } else {
        ctx.out.null();
    }
    Ok(())
}

/// Stores a whole document. That needs no plan, because the parser has enforced the limits.
fn set_root(
    ctx: &mut Context<'_>,
    key: Key<'_>,
    value: Result<Vec<u8>, Error>,
    condition: Condition,
) -> Result<bool, Error> {
    let stored = ctx.data.edit::<Document, _>(key, IfMissing::Create, |edit| {
        let value = value?;
        let is_allowed = condition == Condition::Always
            || edit.view().flatten().is_some() == (condition == Condition::IfPresent);
        if is_allowed {
            edit.apply(Change::set_root(Event::Set, &value));
        }
        Ok(is_allowed)
    });
    let is_stored = stored.map_err(reword_wrong_type)?;
    if is_stored {
        ctx.data.notify(Event::Set.name(), key);
    }
    Ok(is_stored)
}

/// Plans to replace the outermost matches of `path` with `value`, or else to add the member that it names.
fn plan_set(
    root: Option<Json<'_>>,
    path: PathText<'_>,
    value: &[u8],
    condition: Condition,
    plan: &mut Plan,
) -> Outcome {
    let Some(root) = root else {
        return if condition == Condition::IfPresent { Ok(()) } else { plan_new_document(path, value, plan) };
    };
    let path = path.parse()?;
    let targets = Targets::find(root, &path)?;
    match condition {
        Condition::IfAbsent if targets.len() > 0 && path.is_definite() => Ok(()),
        Condition::IfAbsent => plan_new_member(root, path, value, plan),
        Condition::Always if targets.len() == 0 => plan_new_member(root, path, value, plan),
        Condition::Always | Condition::IfPresent => {
            for (location, old) in targets.outermost().iter() {
                if plan.sees_stored_document() {
                    plan.replace(location, old, value)?;
                } else {
                    plan.push(location, Action::Replace(value))?;
                }
            }
            Ok(())
        }
    }
}

fn plan_new_document(path: PathText<'_>, value: &[u8], plan: &mut Plan) -> Outcome {
    if !path.is_root() {
        return Err(Error::err("new objects must be created at the root"));
    }
    Ok(plan.push(Location::ROOT, Action::Replace(value))?)
}

/// Plans to add the member that `path` names. Plans nothing if its parent is not an object.
fn plan_new_member(root: Json<'_>, path: Path<'_>, value: &[u8], plan: &mut Plan) -> Outcome {
    if !path.is_definite() {
        // Redis' text, verbatim.
        return Err(bare_error("Err wrong static path"));
    }
    let (parent, name) = path.into_parent_and_name().ok_or_else(|| Error::err("array index out of range"))?;
    let parents = Targets::find(root, &parent)?;
    // An earlier value of the same JSON.MSET may turn the parent into an object.
    let parent_may_change = !plan.sees_stored_document();
    let may_be_object = |parent: Json<'_>| parent_may_change || matches!(parent.shape(), Shape::Object(_));
    for (parent, _) in parents.iter().filter(|(_, parent)| may_be_object(*parent)) {
        let mut location = parent.0.to_vec();
        Step::Name(name.as_bytes()).append_to(&mut location);
        plan.push(Location(&location), Action::Put(value))?;
    }
    Ok(())
}

/// Evaluates every path on the documents as they are before the command, as Redis does, and then stores the
/// values in order.
pub(super) fn mset(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.len() % 3 != 1 {
        return Err(wrong_arity(args));
    }
    let mut plans: Vec<Plan> = Vec::with_capacity(args.key_count());
    let (mut latest_plan_of_key, mut changes_bytes, mut growth) = (BTreeMap::new(), 0, 0);
    for (index, key) in args.keys().enumerate() {
        let root = ctx.data.peek::<Document>(key).map_err(reword_wrong_type)?.flatten();
        let size = root.map_or(0, Json::size);
        let room_left = room(ctx.node, size).saturating_sub(growth);
        let mut plan = match latest_plan_of_key.insert(key.bytes, index) {
            Some(earlier) => plans[earlier].successor(room_left),
            None => Plan::new(Event::Mset, size, room_left),
        };
        let (path, value) = (path_arg(args, 3 * index + 2)?, parse_value(ctx.node, args.at(3 * index + 3)));
        // An unusable path is reported before an invalid value.
        plan_set(root, path, value.as_deref().unwrap_or(&[packed::NULL]), Condition::Always, &mut plan)?;
        changes_bytes += plan.size().saturating_sub(value?.len());
        if changes_bytes > CHANGES_BYTES_MAX {
            return Err(Exceeded::ChangesSize.into());
        }
        growth += plan.growth();
        plans.push(plan);
    }
    // Only the feature level can fail here, and then it fails on the first key, so the command stays atomic.
    for (key, plan) in args.keys().zip(&plans).filter(|(_, plan)| !plan.is_empty()) {
        ctx.data.edit::<Document, _>(key, IfMissing::Create, |edit| {
            plan.apply(edit);
            Ok(())
        })?;
        ctx.data.notify(Event::Mset.name(), key);
    }
    reply_stored(ctx, true)
}

pub(super) fn merge(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (key, path) = (args.key(0), path_arg(args, 2)?);
    (4..args.len()).step_by(2).try_for_each(|at| check_format(args, at))?;
    let patch = parse_value(ctx.node, args.at(3));
    create_in_replay(ctx, key, path, None)?;
    let (is_stored, is_changed) = write(ctx, key, Event::Merge, IfMissing::Create, |root, plan| {
        let has_match = plan_merge(root, path, &patch?, plan)?;
        Ok((has_match || !plan.is_empty(), !plan.is_empty()))
    })?;
    if is_stored && !is_changed {
        ctx.data.notify(Event::Merge.name(), key);
    }
    reply_stored(ctx, is_stored)
}

/// Plans to merge `patch` into every match of `path`, and returns whether there is one. Without a match, the
/// patch is stored as it is.
fn plan_merge(
    root: Option<Json<'_>>,
    path: PathText<'_>,
    patch: &[u8],
    plan: &mut Plan,
) -> Result<bool, Error> {
    let Some(root) = root else { return plan_new_document(path, patch, plan).map(|()| false) };
    let path = path.parse()?;
    let targets = Targets::find(root, &path)?;
    if targets.len() == 0 {
        return plan_new_member(root, path, patch, plan).map(|()| false);
    }
    if targets.len() * patch.len() > CHANGES_BYTES_MAX {
        return Err(Exceeded::ChangesSize.into());
    }
    let merge_into = |plan: &mut Plan, location: Location<'_>, target: Json<'_>| {
        Ok(plan_patch(&mut location.0.to_vec(), Some(target), patch, plan)?)
    };
    plan_each(root, &targets, plan, |_| true, merge_into).map(|_| true)
}

/// Plans the changes with which `patch` is merged into the value at `location` (RFC 7396).
fn plan_patch(
    location: &mut Vec<u8>,
    target: Option<Json<'_>>,
    patch: &[u8],
    plan: &mut Plan,
) -> Result<(), Exceeded> {
    let is_object = |value: Json<'_>| matches!(value.shape(), Shape::Object(_));
    let Some(object) = target.filter(|target| is_object(*target) && is_object(Json::Packed(patch))) else {
        let mut builder = Builder::with_capacity(patch.len());
        copy_without_null_members(patch, &mut builder);
        return match target {
            Some(old) => plan.replace(Location(location), old, &builder.finish()),
            None => plan.push(Location(location), Action::Put(&builder.finish())),
        };
    };
    let object_location_bytes = location.len();
    let Shape::Object(mut members) = object.shape() else { return Ok(()) };
    for (name, value) in packed::members(patch) {
        let step = Step::Name(name.bytes);
        step.append_to(location);
        match (object.child(step), value) {
            (None, [packed::NULL]) => {}
            // A follower would delete the key if JSON.DEL removed the root's last member.
            (Some(_), [packed::NULL]) if members == 1 && object_location_bytes == 0 => {
                plan.push(Location::ROOT, Action::Replace(packed::EMPTY_OBJECT))?;
                members = 0;
            }
            (Some(member), [packed::NULL]) => {
                plan.delete(Location(location), member)?;
                members -= 1;
            }
            (member, _) => {
                plan_patch(location, member, value, plan)?;
                members += usize::from(member.is_none());
            }
        }
        location.truncate(object_location_bytes);
    }
    Ok(())
}

/// Writes the result of merging `patch` into nothing.
fn copy_without_null_members(patch: &[u8], builder: &mut Builder) {
    let Shape::Object(_) = packed::shape(patch) else { return builder.packed(patch) };
    let open = builder.open();
    for (name, value) in packed::members(patch).filter(|(_, value)| *value != [packed::NULL]) {
        builder.name(name);
        copy_without_null_members(value, builder);
    }
    builder.close_object(open);
}
