//! Fuzzes the parser of filters, and the decoder of the rows that other nodes send.

use super::filter::Filter;
use super::{MGET, MRANGE, QUERYLABELS};
use capstan_node_datatype::command::selection::{Row, Selection};
use capstan_node_datatype::command::{Args, Command};
use capstan_node_datatype::resp::key::Span;
use capstan_node_datatype::resp::{Reply, Resp};

fn parse(command: &Command, line: &str) -> Box<dyn Selection> {
    let span = |word: &str| Span {
        at: (word.as_ptr().addr() - line.as_ptr().addr()) as u32,
        len: word.len() as u32,
    };
    let spans = Vec::from_iter(line.split(' ').map(span));
    command.select.unwrap()(Args::new(line.as_bytes(), &spans, &[])).unwrap()
}

#[test]
fn any_row_gives_an_error_or_a_reply_of_proportional_size() {
    let selections = std::panic::AssertUnwindSafe([
        parse(&MGET, "TS.MGET FILTER a=b"),
        parse(&MRANGE, "TS.MRANGE - + AGGREGATION min,max 5 FILTER a=b"),
        parse(&MRANGE, "TS.MRANGE - + WITHLABELS FILTER a=b GROUPBY a REDUCE std.s"),
        parse(&QUERYLABELS, "TS.QUERYLABELS LABELS"),
    ]);
    bolero::check!().for_each(|bytes: &[u8]| {
        // Random bytes rarely begin with a small number.
        for start in [&[][..], &[0; 4], &[1, 0, 0, 0], &[1, 0, 0, 0, 2, 0, 0, 0]] {
            let rows = [b"a", b"b"].map(|key| Row { key: key.to_vec(), bytes: [start, bytes].concat() });
            for (selection, resp) in selections.iter().flat_map(|it| [(it, Resp::Two), (it, Resp::Three)]) {
                let mut out = Reply::over(Vec::new(), resp);
                let _ = selection.reply(&rows, &mut out);
                assert!(out.len() <= 500 + 100 * bytes.len());
            }
        }
    });
}

#[test]
fn any_accepted_filter_requires_a_label() {
    bolero::check!().for_each(|bytes: &[u8]| {
        let text = Vec::from_iter(bytes.iter().map(|byte| b"ab=!(), "[usize::from(byte % 8)]));
        if let Ok(filter) = Filter::parse(text.split(|byte| *byte == b' ')) {
            assert!(!filter.required_labels().is_empty());
        }
    });
}
