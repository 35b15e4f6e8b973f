//! `capstan apply`: the cluster becomes what a file says, by the steps that lie between the two.
//!
//! Shards have no names in the file: each is the one that has most of its nodes. Free nodes get their copies before others
//! are given up, and a shard ends only when its slots have left, so no file loses data. A node that changes shards may leave one
//! without a replica, which a note says.

use super::course::{Course, members};
use super::declared::{self, Declared, Shard};
use super::deed::{Deed, lives};
use super::keys::Primaries;
use super::{carry, remove};
use crate::admin::plan::machine;
use crate::admin::view::View;
use crate::admin::{admission, client, create};
use crate::args::reshape::ApplyArgs;
use crate::output::{self, Ended};
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::slot::Slot;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(super) async fn run(args: ApplyArgs) -> Result<Ended, Ended> {
    let mut client = client(&args.reshape.ask)?;
    let view = View::now(&mut client).await?;
    let Some(file) = args.file else {
        output::verbatim(declared::write(&view));
        return Ok(Ended::Well);
    };
    let (file, text) = if file.as_os_str() == "-" {
        let read = tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin()));
        ("standard input".to_owned(), read.await.unwrap_or_else(|why| Err(why.into())))
    } else {
        (file.display().to_string(), tokio::fs::read_to_string(&file).await)
    };
    let declared = text.map_err(|why| why.to_string()).and_then(|text| declared::read(&text, &view));
    let declared = declared.map_err(|why| Ended::usage(format!("{file}: {why}")))?;
    let free = admission::free(&view, declared.shards.iter().flat_map(|shard| shard.nodes.iter().copied()));
    let view = admission::known(&mut client, view, &free, &args.reshape.ask).await?;
    admission::must_be_empty(&view, &free).map_err(Ended::refused)?;
    let course = course(&view, &declared, create::draw).map_err(Ended::refused)?;
    let idle = format!("the cluster is as {file} says");
    carry::out((&mut client, &Primaries::default()), &course, &args.reshape, &idle).await
}

pub(super) fn course<'v>(
    view: &'v View,
    declared: &Declared,
    mut fresh: impl FnMut() -> ShardId,
) -> Result<Course<'v>, String> {
    let mut course = Course::new(view);
    course.notes.clone_from(&declared.notes);
    course.notes.extend(declared.shards.iter().filter_map(|shard| crowded(view, shard)));
    for (name, value) in &declared.settings {
        if view.topology.setting(name) != Some(value) {
            course.then(Deed::Set { name, value: value.clone() });
        }
    }
    if declared.shards.is_empty() {
        return Ok(course);
    }
    let ids = matched(view, &declared.shards).into_iter().map(|id| id.unwrap_or_else(&mut fresh));
    let shards: Vec<(ShardId, &Shard)> = ids.zip(&declared.shards).collect();
    let places = view.topology.nodes.values().filter_map(|row| Some((row.id, row.shard?))).collect();
    let mut shaping = Shaping { course, shards: &shards, places, leaders: BTreeSet::new() };
    let stays = |shard: ShardId| shards.iter().any(|(id, _)| *id == shard);
    shaping.follow(|from, to| from.is_none() && view.topology.shards.contains_key(&to))?;
    shaping.hand_over()?;
    shaping.found()?;
    shaping.follow(|from, _| from.is_none_or(stays))?;
    shaping.share()?;
    for shard in view.shards().into_iter().filter(|shard| !stays(shard.id)) {
        if !view.topology.runs_of(shard.id).is_empty() {
            remove::must_be_led(view, shard)?;
        }
        shaping.course.then(Deed::Dissolve { shard: shard.id });
    }
    shaping.follow(|_, _| true)?;
    shaping.finish(stays);
    Ok(shaping.course)
}

/// A note on a shard whose copies are all on one machine, in a cluster that has others.
fn crowded(view: &View, shard: &Shard) -> Option<String> {
    let nodes = &view.topology.nodes;
    let host = machine(nodes.get(shard.nodes.get(1)?)?);
    let mut elsewhere = nodes.values().filter(|row| machine(row) != host).peekable();
    (elsewhere.peek().is_some() && !elsewhere.any(|row| shard.nodes.contains(&row.id))).then(|| {
        let all: Vec<String> = shard.nodes.iter().map(|node| view.address(*node)).collect();
        format!("{} are on one machine: its loss takes every copy of their shard", all.join(" and "))
    })
}

/// Which shard of the cluster each one of the file is; none: a new one. Having its primary counts first among equals.
fn matched(view: &View, declared: &[Shard]) -> Vec<Option<ShardId>> {
    let mut pairs = BTreeSet::new();
    for (at, shard) in declared.iter().enumerate() {
        let of = |node: &NodeId| view.topology.shards.get(&view.topology.nodes.get(node)?.shard?);
        for row in shard.nodes.iter().filter_map(of) {
            let common = members(row).filter(|node| shard.nodes.contains(node)).count();
            pairs.insert((Reverse((common, shard.nodes.contains(&row.primary))), row.number, at, row.id));
        }
    }
    let mut ids = vec![None; declared.len()];
    for (_, _, at, id) in pairs {
        if ids[at].is_none() && !ids.contains(&Some(id)) {
            ids[at] = Some(id);
        }
    }
    ids
}

/// A course on its way to what is declared.
struct Shaping<'v, 'd> {
    course: Course<'v>,
    shards: &'d [(ShardId, &'d Shard)],
    /// The shard that each node was last put in.
    places: BTreeMap<NodeId, ShardId>,
    /// Who leads the declared shards after the deeds so far.
    leaders: BTreeSet<NodeId>,
}

impl Shaping<'_, '_> {
    fn place(&mut self, node: NodeId, shard: ShardId) -> Result<Option<ShardId>, String> {
        let (view, address) = (self.course.view, self.course.view.address(node));
        if !lives(view, node) {
            return Err(format!("{address} does not answer: start it first"));
        }
        let from = self.places.insert(node, shard);
        let left = from.filter(|from| *from != shard && self.shards.iter().any(|(id, _)| id == from));
        if let Some(row) = left.and_then(|id| view.topology.shards.get(&id))
            && self.places.iter().filter(|(id, at)| **at == row.id && lives(view, **id)).count() < 2
        {
            let risk = "until it has another, what it holds is lost when its node dies";
            self.course
                .notes
                .push(format!("shard {} has no replica once {address} left: {risk}", row.number));
        }
        Ok(from)
    }

    /// Nodes go to their shards, as far as that can be done now: by where they are, and where they are to be.
    fn follow(&mut self, now: impl Fn(Option<ShardId>, ShardId) -> bool) -> Result<(), String> {
        let view = self.course.view;
        for &(shard, declared) in self.shards {
            for &node in &declared.nodes {
                let (from, deed) = (self.places.get(&node).copied(), Deed::Follow { node, shard });
                // An interrupted course may have begun this copy: it is complete before another is given up.
                let begun = from == Some(shard)
                    && lives(view, node)
                    && view.topology.nodes.get(&node).is_some_and(|row| row.shard == from && !row.whole);
                if from != Some(shard) && now(from, shard) || begun && !self.course.deeds.contains(&deed) {
                    admission::must_have_copy(view, shard)?;
                    self.place(node, shard)?;
                    self.course.then(deed);
                }
            }
        }
        Ok(())
    }

    /// Primaries that do not stay in their shards hand them over.
    fn hand_over(&mut self) -> Result<(), String> {
        let view = self.course.view;
        for (shard, declared) in self.shards {
            let Some(row) = view.topology.shards.get(shard) else { continue };
            if members(row).any(|node| !declared.nodes.contains(&node)) {
                remove::must_be_led(view, row)?;
            }
            let named = declared.primary.iter().chain(&declared.nodes).copied();
            let heirs: Vec<NodeId> = named.filter(|node| self.places.get(node) == Some(shard)).collect();
            let stays = heirs.contains(&row.primary);
            self.leaders.insert(if stays { row.primary } else { self.course.hand_over(row, &heirs)? });
        }
        Ok(())
    }

    /// The nodes of a new shard are free, or replicas by now: with one of a shard that ends it would be that shard.
    fn found(&mut self) -> Result<(), String> {
        let known = &self.course.view.topology.shards;
        for &(shard, declared) in self.shards.iter().filter(|(id, _)| !known.contains_key(id)) {
            let Some(node) = declared.primary.or(declared.nodes.first().copied()) else { continue };
            if self.place(node, shard)?.is_some() {
                self.course.then(Deed::Leave { node });
            }
            self.course.then(Deed::Found { node, shard });
            self.leaders.insert(node);
        }
        Ok(())
    }

    fn share(&mut self) -> Result<(), String> {
        let (course, mut rest) = (&mut self.course, Slot::all().collect::<BTreeSet<_>>());
        // Who gave a slot up has kept its keys, and would free them once it is another's.
        let keys = course.view.leader_is_new || course.view.reports.values().any(|it| it.health.keys > 0);
        if keys && !course.view.topology.shards.is_empty() && course.view.unassigned_slots() > 0 {
            return Err(
                "some slots belong to no shard, and may have keys: run `capstan repair` first".to_owned()
            );
        }
        course.let_arrive()?;
        for (shard, declared) in self.shards {
            let named: Vec<Slot> = declared.slots.iter().filter_map(|slot| rest.take(slot)).collect();
            course.share(&named, &[(*shard, 1)], 0.0);
        }
        let weights: Vec<_> = self.shards.iter().map(|(shard, declared)| (*shard, declared.weight)).collect();
        course.share(&Vec::from_iter(rest), &weights, 0.0);
        Ok(())
    }

    /// Who is to lead does, and who is not named leaves.
    fn finish(&mut self, stays: impl Fn(ShardId) -> bool) {
        for &(shard, declared) in self.shards {
            if let Some(node) = declared.primary.filter(|node| !self.leaders.contains(node)) {
                self.course.then(Deed::Lead { node, shard });
            }
            self.places.retain(|node, _| !declared.nodes.contains(node));
        }
        for (&node, _) in self.places.iter().filter(|(_, shard)| stays(**shard)) {
            self.course.then(Deed::Leave { node });
        }
        self.course.forget(self.places.keys().copied());
    }
}
