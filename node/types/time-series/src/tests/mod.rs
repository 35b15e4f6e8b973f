//! Tests of time series through their commands.

mod fuzz;
mod model;
mod recorded;
mod replies;
mod rules;
mod work;

use crate::TIME_SERIES;
use crate::series::Series;
use capstan_type_testkit::{Sandbox, conformance};

fn sandbox() -> Sandbox {
    Sandbox::new(&TIME_SERIES, 1)
}

/// Runs each line of `script`. A line is a command that must succeed, or a command, ` => ` and the expected reply.
#[track_caller]
fn check_script(sandbox: &mut Sandbox, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        match line.split_once(" => ") {
            Some((command, reply)) => assert_eq!(sandbox.run_line(command), reply, "{command}"),
            None => {
                let reply = sandbox.run_line(line);
                assert!(!reply.starts_with('-') && !reply.contains(" -ERR"), "{line}: {reply}");
            }
        }
    }
}

fn series<'a>(sandbox: &'a Sandbox, key: &str) -> &'a Series {
    sandbox.value(key.as_bytes()).unwrap().borrowed().view::<Series>().flatten().unwrap()
}

/// Returns whether two replies are equal, apart from rounding errors in their values.
fn is_close(left: &str, right: &str) -> bool {
    let number = |word: &str| word.strip_prefix(['+', ','])?.parse::<f64>().ok();
    let words_match = |(left, right): (&str, &str)| {
        let numbers = number(left).zip(number(right));
        left == right || numbers.is_some_and(|(a, b)| a != b && (a - b).abs() <= 1e-6 * a.abs().max(1.0))
    };
    left.split(' ').count() == right.split(' ').count()
        && left.split(' ').zip(right.split(' ')).all(words_match)
}

#[test]
fn series_keep_the_contract_of_a_data_type() {
    conformance::check(&TIME_SERIES, 1);
}

#[test]
fn a_series_of_ten_samples_with_two_labels_is_small() {
    let mut sandbox = sandbox();
    sandbox.run_line("TS.CREATE key LABELS host server-123 metric cpu");
    for second in 0..10 {
        sandbox.run_line(&format!("TS.ADD key 170000000{second}000 4{second}.{second}7"));
    }
    let bytes = sandbox.value(b"key").unwrap().borrowed().memory();
    assert!(bytes <= 560, "{bytes}");
}
