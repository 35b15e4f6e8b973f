//! Writes the replies of FT.SEARCH and FT.AGGREGATE, in RESP2 and RESP3.

use crate::value::rounded_text;
use crate::{Fields, Hit, Page, Request, Source, Value};
use capstan_node_resp::numbers::double;
use capstan_node_resp::{Reply, Resp};

impl Page {
    pub fn write(mut self, request: &Request, out: &mut Reply) {
        let names = Vec::from_iter(request.content_columns().iter().map(|column| &column.name[..]));
        let optional_items =
            [request.has_scores, request.has_payloads, request.has_sort_keys, !names.is_empty()];
        let items = 1 + optional_items.into_iter().map(usize::from).sum::<usize>();
        write_results(out, self.total, self.hits.len(), items, &mut |position, out| {
            write_hit(&mut self.hits[position], request, &names, out);
        });
    }
}

fn write_hit(hit: &mut Hit, request: &Request, names: &[&[u8]], out: &mut Reply) {
    // A stored number keeps all its digits.
    for (value, column) in hit.values.iter_mut().zip(&request.columns) {
        if let (Value::Number(number), Source::Path(..)) = (&*value, &column.source) {
            *value = Value::Text(double::text(*number));
        }
    }
    label("id", out);
    out.bulk(&hit.key);
    if request.has_scores {
        label("score", out);
        out.double(hit.score);
    }
    if request.has_payloads {
        label("payload", out);
        write_value(hit.values.last().unwrap_or(&Value::Missing), out);
    }
    if request.has_sort_keys {
        label("sortkey", out);
        let number = hit.sort_number.map(|number| [b"#", &double::text(number)[..]].concat());
        out.bulk_or_null(number.or_else(|| Some([b"$", hit.sort_text.as_deref()?].concat())).as_deref());
    }
    if !names.is_empty() {
        write_fields(names, &hit.values[..names.len().min(hit.values.len())], out);
    }
}

/// Writes `count` results. `write_result` writes the `items` items of the result at a position.
pub(crate) fn write_results(
    out: &mut Reply,
    total: usize,
    count: usize,
    items: usize,
    write_result: &mut dyn FnMut(usize, &mut Reply),
) {
    if out.resp() == Resp::Two {
        out.array(1 + count * items);
        out.count(total);
        return (0..count).for_each(|position| write_result(position, out));
    }
    out.map(5);
    out.simple("attributes");
    out.array(0);
    out.simple("total_results");
    out.count(total);
    ["format", "STRING", "results"].into_iter().for_each(|word| out.simple(word));
    out.array(count);
    for position in 0..count {
        out.map(items + 1);
        write_result(position, out);
        out.simple("values");
        out.array(0);
    }
    out.simple("warning");
    out.array(0);
}

pub(crate) fn write_fields(names: &[&[u8]], values: &[Value], out: &mut Reply) {
    label("extra_attributes", out);
    write_map(names, values, out);
}

/// Writes the `values` that are not missing. A named value hides a field of the same name in [`Value::Fields`].
pub(crate) fn write_map(names: &[&[u8]], values: &[Value], out: &mut Reply) {
    let named =
        || names.iter().zip(values).filter(|(_, value)| !matches!(value, Value::Missing | Value::Fields(_)));
    let named_count = named().count();
    let others = || {
        let fields = values
            .iter()
            .filter_map(|value| if let Value::Fields(fields) = value { Some(fields) } else { None });
        fields
            .flat_map(Fields::iter)
            .filter(|(name, _)| named_count == 0 || named().all(|(other, _)| other != name))
    };
    out.map(named_count + others().count());
    for (name, value) in named() {
        out.bulk(name);
        write_value(value, out);
    }
    others().for_each(|(name, value)| {
        out.bulk(name);
        out.bulk(value);
    });
}

fn write_value(value: &Value, out: &mut Reply) {
    match value {
        Value::Number(number) => out.bulk(rounded_text(*number).as_bytes()),
        Value::Integer(integer) => out.bulk(integer.to_string().as_bytes()),
        Value::Text(text) => out.bulk(text),
        Value::List(elements) => {
            out.array(elements.len());
            elements.iter().for_each(|element| write_value(element, out));
        }
        Value::Fields(_) | Value::Null | Value::Missing => out.null(),
    }
}

/// Writes the name of an item, which only RESP3 has.
fn label(name: &str, out: &mut Reply) {
    if out.resp() == Resp::Three {
        out.simple(name);
    }
}
