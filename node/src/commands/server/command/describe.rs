//! Formats a command's row for COMMAND INFO (an array of ten elements) and COMMAND DOCS (a map).
//!
//! All output is derived from the row. Clients depend on the details: go-redis rejects an entry with any
//! other number of elements, redis-cli builds its hints from the arguments, and redis-py reads key positions
//! from both replies.

use crate::commands::framework::table::{
    Advertised, Arg, ArgKind, Categories, Flags, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};
use crate::commands::server::module;
use capstan_node_resp::Reply;

/// Writes one entry of COMMAND or COMMAND INFO.
pub(crate) fn entry(out: &mut Reply, spec: &Spec) {
    out.array(10);
    out.bulk(spec.full_name().as_bytes());
    out.int(spec.arity.into());
    let movable = if spec.keys.are_movable() { Flags::MOVABLEKEYS } else { Flags::empty() };
    let flags = spec.flags.union(movable);
    let flags = Flags::SHOWN.iter().filter(|(flag, _)| flags.contains(*flag)).map(|(_, name)| *name);
    let flags = flags.chain(module::of_command(spec).map(|_| "module"));
    out.set(flags.clone().count());
    flags.for_each(|name| out.simple(name));
    let (first, last, step) = spec.keys.one_run();
    [first.into(), last.into(), step.into()].into_iter().for_each(|number| out.int(number));
    let categories = Categories::of(spec).names();
    out.set(categories.clone().count());
    categories.for_each(|name| out.simple(name));
    out.array(spec.tips.len());
    spec.tips.iter().for_each(|tip| out.bulk(tip.as_bytes()));
    out.array(spec.keys.specs().len());
    spec.keys.specs().iter().for_each(|keys| key_spec(out, keys));
    out.array(spec.subcommands.len());
    spec.subcommands.iter().for_each(|sub| entry(out, sub));
}

/// Writes a key specification: its flags, where the search for keys begins, and how to find the keys from
/// there.
fn key_spec(out: &mut Reply, spec: &KeySpec) {
    out.map(3);
    out.bulk(b"flags");
    let at_most = spec.exact.map(|_| "variable_flags");
    let may_be_none = matches!(spec.place, KeyPositions::Chosen { advertised: Advertised::AllAfter(_), .. })
        .then_some("incomplete");
    key_use(out, spec.usage, at_most.or(may_be_none));
    out.bulk(b"begin_search");
    match spec.place {
        KeyPositions::Run { first: at, .. } | KeyPositions::Chosen { advertised: Advertised::At(at), .. } => {
            kind_and_spec(out, "index", &[("index", at.into())]);
        }
        KeyPositions::Chosen { advertised: Advertised::AllAfter(word), .. } => keyword_search(out, word, -2),
        KeyPositions::Chosen { advertised: Advertised::FirstHalf(word, from), .. } => {
            keyword_search(out, word, from.into())
        }
        KeyPositions::Counted { count } => kind_and_spec(out, "index", &[("index", count.into())]),
        KeyPositions::Pairs { count } => kind_and_spec(out, "index", &[("index", count.into())]),
        KeyPositions::Chosen { advertised: Advertised::After(word, from), .. } => {
            keyword_search(out, word, from.into())
        }
        KeyPositions::Searched(_) | KeyPositions::Listed(_) | KeyPositions::Hidden => {
            kind_and_spec(out, "unknown", &[])
        }
    }
    out.bulk(b"find_keys");
    match spec.place {
        KeyPositions::Run { first, last, step } => {
            // `lastkey` is relative to the first key, or to the end of the command if negative.
            let last = if last < 0 { last.into() } else { i64::from(last) - i64::from(first) };
            range(out, last, step.into());
        }
        KeyPositions::Chosen { advertised: Advertised::At(_) | Advertised::After(..), .. } => {
            range(out, 0, 1)
        }
        KeyPositions::Chosen { advertised: Advertised::AllAfter(_), .. } => range(out, -1, 1),
        KeyPositions::Chosen { advertised: Advertised::FirstHalf(..), .. } => {
            kind_and_spec(out, "range", &[("lastkey", -1), ("keystep", 1), ("limit", 2)]);
        }
        KeyPositions::Counted { .. } => {
            kind_and_spec(out, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]);
        }
        KeyPositions::Pairs { .. } => {
            kind_and_spec(out, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 2)]);
        }
        KeyPositions::Searched(_) | KeyPositions::Listed(_) | KeyPositions::Hidden => {
            kind_and_spec(out, "unknown", &[])
        }
    }
}

fn range(out: &mut Reply, last: i64, step: i64) {
    kind_and_spec(out, "range", &[("lastkey", last), ("keystep", step), ("limit", 0)]);
}

/// Writes a `begin_search` of type `keyword`. The search for `word` starts at argument `from`; a negative
/// `from` counts from the end and searches backwards.
fn keyword_search(out: &mut Reply, word: &str, from: i64) {
    out.map(2);
    out.bulk(b"type");
    out.bulk(b"keyword");
    out.bulk(b"spec");
    out.map(2);
    out.bulk(b"keyword");
    out.bulk(word.as_bytes());
    out.bulk(b"startfrom");
    out.int(from);
}

/// Writes the flags of a key as a set. `extra_flag` is appended if present, for example `incomplete` or
/// `variable_flags`.
pub(crate) fn key_use(out: &mut Reply, usage: KeyUse, extra_flag: Option<&'static str>) {
    let words = usage.words().chain(extra_flag);
    out.set(words.clone().count());
    words.for_each(|word| out.simple(word));
}

fn kind_and_spec(out: &mut Reply, kind: &str, numbers: &[(&str, i64)]) {
    out.map(2);
    out.bulk(b"type");
    out.bulk(kind.as_bytes());
    out.bulk(b"spec");
    out.map(numbers.len());
    for (name, number) in numbers {
        out.bulk(name.as_bytes());
        out.int(*number);
    }
}

/// Writes the command's name and its COMMAND DOCS map.
pub(crate) fn docs(out: &mut Reply, spec: &Spec) {
    out.bulk(spec.full_name().as_bytes());
    let (history, args, subs) = (spec.history, spec.args, spec.subcommands);
    let doc_flags =
        [(spec.deprecated.is_some(), "deprecated"), (spec.flags.contains(Flags::SYSTEM), "syscmd")];
    let doc_flags = doc_flags.iter().filter(|(is, _)| *is);
    let shown = [
        doc_flags.clone().count() > 0,
        spec.deprecated.is_some(),
        spec.deprecated.is_some(),
        !history.is_empty(),
        !args.is_empty(),
        !subs.is_empty(),
    ];
    let module = module::of_command(spec).map(|module| ("module", module.name));
    let texts = [
        ("summary", spec.summary),
        ("since", spec.since),
        ("group", if module.is_some() { "module" } else { spec.group.text() }),
        ("complexity", spec.complexity),
    ];
    out.map(texts.len() + usize::from(module.is_some()) + shown.iter().filter(|shown| **shown).count());
    for (name, text) in texts.into_iter().chain(module) {
        out.bulk(name.as_bytes());
        out.bulk(text.as_bytes());
    }
    if shown[0] {
        out.bulk(b"doc_flags");
        out.set(doc_flags.clone().count());
        doc_flags.for_each(|(_, flag)| out.simple(flag));
    }
    if let Some((since, instead)) = spec.deprecated {
        [&b"deprecated_since"[..], since.as_bytes(), b"replaced_by", instead.as_bytes()]
            .iter()
            .for_each(|text| out.bulk(text));
    }
    if !history.is_empty() {
        out.bulk(b"history");
        out.set(history.len());
        for (version, change) in history {
            out.array(2);
            out.bulk(version.as_bytes());
            out.bulk(change.as_bytes());
        }
    }
    if !args.is_empty() {
        out.bulk(b"arguments");
        arguments(out, args, spec.keys, &mut 0);
    }
    if !subs.is_empty() {
        out.bulk(b"subcommands");
        out.map(subs.len());
        subs.iter().for_each(|sub| docs(out, sub));
    }
}

/// Returns the index of the key specification that `arg` belongs to, for COMMAND DOCS. The n-th key argument
/// belongs to the n-th specification, or to the last if there are fewer. `keys_seen` counts the key arguments
/// so far.
fn key_spec_of(arg: &Arg, keys: Keys, keys_seen: &mut usize) -> Option<usize> {
    let is_hidden = |spec: &KeySpec| matches!(spec.place, KeyPositions::Hidden);
    let specs = keys.specs().iter();
    if arg.kind == ArgKind::Pattern {
        return specs.clone().position(is_hidden);
    }
    if arg.kind != ArgKind::Key {
        return None;
    }
    let shown = specs.enumerate().filter(|(_, spec)| !is_hidden(spec)).map(|(n, _)| n);
    *keys_seen += 1;
    shown.take(*keys_seen).last()
}

fn arguments(out: &mut Reply, args: &[Arg], keys: Keys, keys_seen: &mut usize) {
    out.array(args.len());
    args.iter().for_each(|arg| argument(out, arg, keys, keys_seen));
}

fn argument(out: &mut Reply, arg: &Arg, keys: Keys, keys_seen: &mut usize) {
    let flags: Vec<&str> =
        [(arg.optional, "optional"), (arg.multiple, "multiple"), (arg.multiple_token, "multiple_token")]
            .into_iter()
            .filter_map(|(is, name)| is.then_some(name))
            .collect();
    let plain = !matches!(arg.kind, ArgKind::OneOf | ArgKind::Block);
    let key_spec = key_spec_of(arg, keys, keys_seen);
    let shown = [
        plain,
        key_spec.is_some(),
        !arg.token.is_empty(),
        !arg.since.is_empty(),
        !flags.is_empty(),
        !arg.args.is_empty(),
    ];
    out.map(2 + shown.iter().filter(|shown| **shown).count());
    let mut text = |name: &str, value: &str| {
        out.bulk(name.as_bytes());
        out.bulk(value.as_bytes());
    };
    text("name", arg.name);
    text("type", arg.kind.text());
    if plain {
        text("display_text", arg.name);
    }
    if !arg.token.is_empty() {
        text("token", arg.token);
    }
    if !arg.since.is_empty() {
        text("since", arg.since);
    }
    if let Some(number) = key_spec {
        out.bulk(b"key_spec_index");
        out.count(number);
    }
    if !flags.is_empty() {
        out.bulk(b"flags");
        out.set(flags.len());
        flags.iter().for_each(|flag| out.simple(flag));
    }
    if !arg.args.is_empty() {
        out.bulk(b"arguments");
        arguments(out, arg.args, keys, keys_seen);
    }
}
