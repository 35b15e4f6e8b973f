//! The commands that need only the definitions: FT._LIST, FT.ALIASLIST, FT.SYNDUMP and FT.EXPLAIN.

use super::define::permitted_row;
use super::query::{check_member, query_arguments};
use crate::acl::selector::Access;
use crate::commands::framework::acl_check;
use crate::commands::{Args, Ctx, Outcome};
use capstan_node_live_indexes::Failure;
use capstan_node_resp::Error;
use capstan_search_engine::{Aggregation, Request, Rules};
use std::collections::BTreeMap;

/// `FT._LIST`. Leaves out the indexes that the user may not read.
pub(super) fn list(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    check_member(ctx)?;
    let (indexes, catalog) = (&ctx.core.engine.indexes, ctx.core.engine.indexes.catalog());
    let may_read = |prefixes: &[Vec<u8>]| acl_check::may_access_prefixes(ctx, args, prefixes, Access::READ);
    let reads_all = may_read(&[Vec::new()]);
    let is_shown = |name: &&[u8]| {
        reads_all || indexes.schema(name).is_ok_and(|schema| may_read(&schema.definition.prefixes))
    };
    let names = Vec::from_iter(catalog.iter().map(|row| row.name.as_bytes()).filter(is_shown));
    ctx.out.set(names.len());
    names.into_iter().for_each(|name| ctx.out.bulk(name));
    Ok(())
}

/// `FT.ALIASLIST index`
pub(super) fn list_aliases(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    check_member(ctx)?;
    let row = permitted_row(ctx, args, args.at(1), Access::READ)?;
    ctx.out.set(row.aliases.len());
    row.aliases.iter().for_each(|alias| ctx.out.bulk(alias.as_bytes()));
    Ok(())
}

/// `FT.SYNDUMP index`
pub(super) fn dump_synonyms(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    check_member(ctx)?;
    let row = permitted_row(ctx, args, args.at(1), Access::READ)?;
    // The reply repeats the name of a group for each of its words.
    let bytes = row.synonyms.iter().map(|(group, words)| group.len() * words.len()).sum();
    capstan_search_engine::limits::RESULT_BYTES.check(bytes).map_err(Failure::from)?;
    let mut groups_by_word: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for (group, words) in &row.synonyms {
        words.iter().for_each(|word| groups_by_word.entry(word).or_default().push(group));
    }
    ctx.out.map(groups_by_word.len());
    for (word, groups) in groups_by_word {
        ctx.out.bulk(word);
        ctx.out.array(groups.len());
        groups.into_iter().for_each(|group| ctx.out.bulk(group));
    }
    Ok(())
}

/// `FT.EXPLAIN index query [options]`
pub(super) fn explain(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let text = explanation(ctx, args)?.join("\n") + "\n";
    ctx.out.bulk(text.as_bytes());
    Ok(())
}

/// `FT.EXPLAINCLI index query [options]`
pub(super) fn explain_in_lines(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let lines = explanation(ctx, args)?;
    ctx.out.array(lines.len());
    lines.iter().for_each(|line| ctx.out.simple(line));
    Ok(())
}

/// Takes the options of FT.SEARCH, or else those of FT.AGGREGATE.
fn explanation(ctx: &Ctx<'_>, args: Args<'_>) -> Result<Vec<String>, Error> {
    check_member(ctx)?;
    let definition = &ctx.core.engine.indexes.schema(args.at(1))?.definition;
    acl_check::permit_prefixes(ctx, args, &definition.prefixes, Access::READ)?;
    let arguments = query_arguments(ctx, args)?;
    let arguments = Vec::from_iter(arguments.iter().map(Vec::as_slice));
    let request = Request::parse(definition, &arguments).or_else(|why| {
        Aggregation::parse(definition, &arguments, Rules::Current).map(|it| it.request).map_err(|_| why)
    });
    Ok(request.and_then(|request| request.explain(definition)).map_err(Failure::from)?)
}
