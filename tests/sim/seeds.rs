//! Runs each seed in its own process, with as many in parallel as there are cores.

use crate::histogram;
use crate::stage::Outcome;
use capstan_proto::rules::{Rule, Rules};
use capstan_tests::deadline::OutputInTime;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

const SEED: &str = "CAPSTAN_SIM_SEED";
const WITHOUT: &str = "CAPSTAN_SIM_WITHOUT";
/// Environment variable with the filter for the servers' logs in a replay, such as `info`.
const LOG: &str = "CAPSTAN_SIM_LOG";
/// Environment variable set by the parent process. The child then prints only the outcome, as one line.
const CHILD: &str = "CAPSTAN_SIM_CHILD";
/// The prefix of the outcome line.
const MARK: &str = "OUTCOME ";

/// Runs the seed in `CAPSTAN_SIM_SEED`, and prints its outcome.
pub(crate) fn run_wanted(run: fn(u64, Rules, bool) -> Outcome) {
    let seed = number(SEED).unwrap_or_else(|| panic!("this is not a test: set {SEED} to replay a seed"));
    // A person asked: tell the story.
    let aloud = std::env::var_os(CHILD).is_none();
    if aloud && std::env::var_os(LOG).is_some() {
        let filter = tracing_subscriber::EnvFilter::from_env(LOG);
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_ansi(false).init();
    }
    let outcome = run(seed, crate::rules(rule_off()), aloud);
    println!("\n{MARK}{}", serde_json::to_string(&outcome).expect("plain data"));
    assert!(!aloud || outcome.broken.is_empty(), "{:#?}", outcome.broken);
}

/// Returns the rule that `CAPSTAN_SIM_WITHOUT` switches off, by its name or its number.
pub(crate) fn rule_off() -> Option<Rule> {
    let text = std::env::var(WITHOUT).ok().filter(|text| !text.is_empty())?;
    let rule =
        crate::SWITCHABLE.into_iter().find(|rule| text == rule.name() || text.parse() == Ok(*rule as u8));
    let names = crate::SWITCHABLE.map(Rule::name).join(", ");
    Some(
        rule.unwrap_or_else(|| {
            panic!("the simulation cannot switch rule '{text}' off; choose one of {names}")
        }),
    )
}

/// A number that the environment names.
pub(crate) fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// A simulation scenario, identified by the name of the test that runs one of its seeds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scenario(pub(crate) &'static str);

impl Scenario {
    /// Runs one seed.
    pub(crate) fn one(self, seed: u64, without: Option<Rule>) -> Outcome {
        let mut command = Command::new(std::env::current_exe().expect("this binary"));
        command.args(["--exact", self.0, "--ignored", "--nocapture", "--test-threads", "1"]);
        command.env(SEED, seed.to_string()).env(CHILD, "1").env_remove(WITHOUT);
        if let Some(rule) = without {
            command.env(WITHOUT, rule.name());
        }
        let output = command.output_in_time().expect("this binary runs again");
        let text = String::from_utf8_lossy(&output.stdout);
        let line = text.lines().find_map(|line| line.strip_prefix(MARK));
        let line = line.unwrap_or_else(|| {
            let said = String::from_utf8_lossy(&output.stderr);
            panic!("seed {seed} ended without an outcome ({}):\n{text}\n{said}", output.status)
        });
        serde_json::from_str(line).expect("an outcome")
    }

    /// Runs seeds side by side, until all are done or one is enough.
    pub(crate) fn many(
        self,
        seeds: impl Iterator<Item = u64> + Send,
        without: Option<Rule>,
        enough: impl Fn(&Outcome) -> bool + Sync,
    ) -> Vec<Outcome> {
        let (seeds, stop, outcomes) = (Mutex::new(seeds), AtomicBool::new(false), Mutex::new(Vec::new()));
        let at_once = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            for _ in 0..at_once {
                scope.spawn(|| {
                    while !stop.load(Ordering::Relaxed) {
                        let Some(seed) = seeds.lock().expect("no panic holds it").next() else { return };
                        let outcome = self.one(seed, without);
                        if enough(&outcome) {
                            stop.store(true, Ordering::Relaxed);
                        }
                        outcomes.lock().expect("no panic holds it").push(outcome);
                    }
                });
            }
        });
        let mut outcomes = outcomes.into_inner().expect("no panic holds it");
        outcomes.sort_by_key(|outcome| outcome.seed);
        outcomes
    }

    /// Runs the seeds 1 to `count`, prints their histogram, and asserts that all ran and everything held.
    pub(crate) fn sweep(self, count: u64, without: Option<Rule>) -> Vec<Outcome> {
        let outcomes = self.many(1..=count, without, |_| false);
        println!("{} seeds\n{}", outcomes.len(), histogram::of(&outcomes));
        self.assert_sound(&outcomes);
        assert_eq!(outcomes.len() as u64, count);
        outcomes
    }

    /// Asserts that everything held, and says how to replay what did not.
    pub(crate) fn assert_sound(self, outcomes: &[Outcome]) {
        let complaint = |outcome: &Outcome| {
            let (seed, first, test) = (outcome.seed, outcome.broken.first()?, self.0);
            let replay = format!(
                "{SEED}={seed} cargo test --profile optimised --test sim -- --ignored --exact {test} --nocapture"
            );
            Some(format!("seed {seed}: {first}\n    replay: {replay}"))
        };
        let broken: Vec<String> = outcomes.iter().filter_map(complaint).collect();
        assert!(broken.is_empty(), "{} seeds failed:\n{}", broken.len(), broken.join("\n"));
    }

    /// A rule is switched off: one of these seeds notices by a check that begins with one of `signs`, and
    /// does so again. The first one is likely to, and runs alone. A seed that breaks in another way must be
    /// sound with the rule on.
    pub(crate) fn finds(self, rule: Rule, seeds: impl Iterator<Item = u64> + Send, signs: &[&str]) {
        self.search(Some(rule), seeds, signs);
    }

    /// Like [`Self::finds`], and returns the seed. Without a rule, the scenario itself contains the bug.
    pub(crate) fn search(
        self,
        rule: Option<Rule>,
        mut seeds: impl Iterator<Item = u64> + Send,
        signs: &[&str],
    ) -> u64 {
        let name = rule.map_or("the fix", Rule::name);
        let notices = |outcome: &Outcome| {
            outcome.broken.first().is_some_and(|first| signs.iter().any(|sign| first.starts_with(sign)))
        };
        let mut outcomes = self.many(seeds.next().into_iter(), rule, notices);
        if !outcomes.iter().any(notices) {
            outcomes.extend(self.many(seeds, rule, notices));
        }
        let (found, tried) = (outcomes.iter().find(|outcome| notices(outcome)), outcomes.len());
        let found = found.unwrap_or_else(|| panic!("no seed of {tried} finds {signs:?} while {name} is off"));
        println!("{name} switched off: found by seed {}, {tried} were run: {}", found.seed, found.broken[0]);
        let others = outcomes.iter().filter(|outcome| !outcome.broken.is_empty() && !notices(outcome));
        self.assert_sound(&self.many(others.map(|outcome| outcome.seed), None, |_| false));
        assert_eq!(*found, self.one(found.seed, rule), "the seed does not replay");
        found.seed
    }
}
