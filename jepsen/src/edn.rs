//! Exports histories as EDN: one file of all transactions for Elle's list-append checker, and one file per
//! register for Knossos.

use crate::history::{Action, History, Model, Op, Outcome, Step, or_nil};
use std::collections::BTreeMap;

/// The files' names and contents.
pub(crate) fn files(history: &History) -> Vec<(String, String)> {
    let of = |model| history.ops.iter().filter(move |op| op.action.model() == model);
    let mut registers: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    of(Model::Register).for_each(|op| registers.entry(&op.key).or_default().push(op));
    // Numbered, because a key may be no file name.
    let mut files: Vec<_> =
        registers.values().enumerate().map(|(at, ops)| (format!("register-{at}.edn"), events(ops))).collect();
    let transactions: Vec<&Op> = of(Model::Append).collect();
    if !transactions.is_empty() {
        files.push(("list-append.edn".to_owned(), events(&transactions)));
    }
    files
}

/// A vector of invocations and completions in the order of time.
fn events(ops: &[&Op]) -> String {
    let mut events: Vec<(u64, bool, usize)> =
        ops.iter().enumerate().flat_map(|(at, op)| [(op.start, false, at), (op.end, true, at)]).collect();
    events.sort_unstable();
    // A Jepsen process has one operation at a time, and none after an unknown one.
    let (mut process_of, mut idle, mut processes) = (vec![0; ops.len()], Vec::new(), 0);
    let mut lists = BTreeMap::new();
    let mut text = String::from("[");
    for (index, (time, is_end, at)) in events.into_iter().enumerate() {
        let op = ops[at];
        if !is_end {
            process_of[at] = idle.pop().unwrap_or_else(|| {
                processes += 1;
                processes - 1
            });
        } else if op.outcome != Outcome::Unknown {
            idle.push(process_of[at]);
        }
        let kind = match op.outcome {
            _ if !is_end => "invoke",
            Outcome::Ok => "ok",
            Outcome::Failed => "fail",
            Outcome::Unknown => "info",
        };
        let (f, value) = call(op, is_end && op.is_ok(), &mut lists);
        let process = process_of[at];
        text += &format!(
            "{{:index {index}, :time {time}, :process {process}, :type :{kind}, :f :{f}, :value {value}}}\n"
        );
    }
    text + "]\n"
}

/// `:f` and `:value`. `lists` numbers the lists of all keys.
fn call<'h>(
    op: &'h Op,
    has_result: bool,
    lists: &mut BTreeMap<(&'h str, u32), usize>,
) -> (&'static str, String) {
    let read = |value: Option<i64>| ("read", or_nil(value.filter(|_| has_result)));
    let mut number = |list: u32| {
        let next = lists.len();
        *lists.entry((op.key.as_str(), list)).or_insert(next)
    };
    if let Action::Txn { steps } = &op.action {
        let steps = steps.iter().map(|step| match step {
            Step::Append(list, value) => format!("[:append {} {value}]", number(*list)),
            Step::Read(list, values) if has_result => {
                let values: Vec<String> = values.iter().map(i64::to_string).collect();
                format!("[:r {} [{}]]", number(*list), values.join(" "))
            }
            Step::Read(list, _) => format!("[:r {} nil]", number(*list)),
        });
        ("txn", format!("[{}]", steps.collect::<Vec<_>>().join(" ")))
    } else if let Action::Cas { from, to, found } = op.action {
        // A comparison that did not match has only read the register.
        if op.is_ok() && from != found { read(found) } else { ("cas", format!("[{} {to}]", or_nil(from))) }
    } else if let Action::Write { value } = op.action {
        ("write", value.to_string())
    } else if let Action::Read { value } = op.action {
        read(value)
    } else {
        read(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_operation_retires_its_process_and_an_invocation_has_no_result() {
        let steps = vec![Step::Append(7, 1), Step::Read(7, vec![1])];
        let ops = vec![
            Op::new(0, (1, 2), Outcome::Unknown, "r", Action::Cas { from: None, to: 5, found: None }),
            Op::new(0, (3, 4), Outcome::Ok, "r", Action::Cas { from: None, to: 6, found: Some(5) }),
            Op::new(0, (5, 6), Outcome::Ok, "l", Action::Txn { steps }),
        ];
        let files = files(&History { ops, ..History::default() });
        let register = "[{:index 0, :time 1, :process 0, :type :invoke, :f :cas, :value [nil 5]}\n\
            {:index 1, :time 2, :process 0, :type :info, :f :cas, :value [nil 5]}\n\
            {:index 2, :time 3, :process 1, :type :invoke, :f :read, :value nil}\n\
            {:index 3, :time 4, :process 1, :type :ok, :f :read, :value 5}\n]\n";
        let lists = "[{:index 0, :time 5, :process 0, :type :invoke, :f :txn, :value [[:append 0 1] [:r 0 nil]]}\n\
            {:index 1, :time 6, :process 0, :type :ok, :f :txn, :value [[:append 0 1] [:r 0 [1]]]}\n]\n";
        assert_eq!(
            files,
            [("register-0.edn".into(), register.into()), ("list-append.edn".into(), lists.into())]
        );
    }
}
