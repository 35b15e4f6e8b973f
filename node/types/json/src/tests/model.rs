//! Compares random writes with a simple model, while documents grow and shrink through both forms.

use super::{assert_sound, root_of, sandbox_with, text_of};
use crate::value::Json;
use capstan_type_testkit::Sandbox;
use rand::rngs::SmallRng;
use rand::seq::{IndexedMutRandom, IndexedRandom};
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone)]
enum Model {
    Null,
    Integer(i64),
    String(String),
    Array(Vec<Model>),
    Object(Vec<(String, Model)>),
}

fn random_name(rng: &mut SmallRng) -> String {
    let number = rng.random_range(0..12);
    format!("n{number}{}", ["", "", "", "\n", &"e".repeat(100), "é"][number % 6])
}

fn random_text(rng: &mut SmallRng) -> String {
    let piece = ["a", "a", "é", "\"", "\u{1}"].choose(rng).unwrap();
    piece.repeat(*[0, 1, 1, 2, 3, 5, 47, 95, 255].choose(rng).unwrap())
}

impl Model {
    fn random(rng: &mut SmallRng, depth: usize) -> Self {
        match rng.random_range(0..if depth == 0 { 5 } else { 9 }) {
            0 => Self::Null,
            1..4 => Self::Integer(rng.random::<i64>() >> rng.random_range(1..64)),
            4 => Self::String(random_text(rng)),
            5 | 6 => Self::Array((0..rng.random_range(0..8)).map(|_| Self::random(rng, depth - 1)).collect()),
            _ => {
                let mut members = Vec::new();
                for _ in 0..rng.random_range(0..6) {
                    put(&mut members, random_name(rng), Self::random(rng, depth - 1));
                }
                Self::Object(members)
            }
        }
    }

    fn text(&self) -> String {
        let quote = |text: &String| serde_json::to_string(text).unwrap();
        match self {
            Self::Null => "null".to_owned(),
            Self::Integer(integer) => integer.to_string(),
            Self::String(text) => quote(text),
            Self::Array(elements) => {
                format!("[{}]", elements.iter().map(Self::text).collect::<Vec<_>>().join(","))
            }
            Self::Object(members) => {
                let members = members.iter().map(|(name, value)| format!("{}:{}", quote(name), value.text()));
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            }
        }
    }

    fn merge(&mut self, patch: &Self) {
        let Self::Object(patch_members) = patch else { return self.clone_from(patch) };
        let mut members = if let Self::Object(members) = self { std::mem::take(members) } else { Vec::new() };
        for (name, value) in patch_members {
            match (members.iter().position(|(known, _)| known == name), value) {
                (None, Self::Null) => {}
                (Some(at), Self::Null) => _ = members.swap_remove(at),
                (Some(at), _) => members[at].1.merge(value),
                (None, _) => {
                    let mut added = Self::Null;
                    added.merge(value);
                    members.push((name.clone(), added));
                }
            }
        }
        *self = Self::Object(members);
    }

    /// Changes a random value within this one, which is at `path`. Returns the command that does the same,
    /// without its key.
    fn change(&mut self, path: String, rng: &mut SmallRng) -> Vec<String> {
        let (descends, choice, value) =
            (rng.random_bool(0.55), rng.random_range(0..10), Self::random(rng, 2));
        let command = |name: &str, args: &[String]| [&[format!("JSON.{name}"), path.clone()], args].concat();
        let text = [value.text()];
        match self {
            Self::Array(elements) if descends && !elements.is_empty() => {
                let index = rng.random_range(0..elements.len());
                elements[index].change(format!("{path}[{index}]"), rng)
            }
            Self::Object(members) if descends && !members.is_empty() => {
                let (name, member) = members.choose_mut(rng).unwrap();
                member.change(format!("{path}['{name}']"), rng)
            }
            Self::Array(elements) if choice < 4 => {
                let index = rng.random_range(0..=elements.len());
                elements.insert(index, value);
                command("ARRINSERT", &[index.to_string(), text[0].clone()])
            }
            Self::Array(elements) if choice < 6 => {
                elements.extend([value, Self::Integer(7)]);
                command("ARRAPPEND", &[text[0].clone(), "7".to_owned()])
            }
            Self::Array(elements) if choice < 8 && !elements.is_empty() => {
                let index = rng.random_range(0..elements.len());
                elements.remove(index);
                command("ARRPOP", &[index.to_string()])
            }
            Self::Array(elements) if choice < 9 => {
                let (first, last) = (rng.random_range(0..4), rng.random_range(0..30));
                *elements = elements.drain(..).take(last + 1).skip(first).collect();
                command("ARRTRIM", &[first.to_string(), last.to_string()])
            }
            Self::Object(members) if choice < 4 => {
                let name = random_name(rng);
                put(members, name.clone(), value);
                vec!["JSON.SET".to_owned(), format!("{path}['{name}']"), text[0].clone()]
            }
            Self::Object(members) if choice < 7 && members.len() > 1 => {
                let (name, _) = members.swap_remove(rng.random_range(0..members.len()));
                vec!["JSON.DEL".to_owned(), format!("{path}['{name}']")]
            }
            Self::String(string) if choice < 7 => {
                let suffix = random_text(rng);
                string.push_str(&suffix);
                command("STRAPPEND", &[Self::String(suffix).text()])
            }
            _ if choice % 2 == 0 => {
                *self = value;
                command("SET", &text)
            }
            _ => {
                self.merge(&value);
                command("MERGE", &text)
            }
        }
    }
}

fn put(members: &mut Vec<(String, Model)>, name: String, value: Model) {
    match members.iter_mut().find(|(known, _)| *known == name) {
        Some(member) => member.1 = value,
        None => members.push((name, value)),
    }
}

fn is_expanded(sandbox: &Sandbox) -> bool {
    matches!(root_of(sandbox.value(b"k").unwrap()), Json::Expanded(_))
}

#[test]
fn random_writes_give_the_document_of_the_model_also_on_a_follower() {
    let (mut expansions, mut repackings) = (0, 0);
    for seed in 0..24 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut model = Model::random(&mut rng, 2);
        let (mut sandbox, mut follower) = (sandbox_with(&model.text()), sandbox_with(&model.text()));
        (sandbox.checks_replica, follower.checks_replica) = (false, false);
        for _ in 0..60 {
            let was_expanded = is_expanded(&sandbox);
            let mut words = model.change("$".to_owned(), &mut rng);
            words.insert(1, "k".to_owned());
            sandbox.run(&words.iter().map(String::as_bytes).collect::<Vec<_>>());
            for change in sandbox.log().iter().filter_map(|(_, change)| change.as_ref()) {
                change.borrowed().commands(b"k", &mut |words| _ = follower.run(words)).unwrap();
            }
            assert_eq!(text_of(&sandbox), model.text(), "seed {seed}: {words:?}");
            let [root, followed] = [&sandbox, &follower].map(|it| root_of(it.value(b"k").unwrap()));
            assert_eq!(root.to_packed(), followed.to_packed(), "seed {seed}: {words:?}");
            assert_sound(root);
            expansions += usize::from(!was_expanded && is_expanded(&sandbox));
            repackings += usize::from(was_expanded && !is_expanded(&sandbox));
        }
    }
    assert!(expansions > 15 && repackings > 15, "{expansions} expansions, {repackings} repackings");
}

impl Model {
    /// Removes the integers that are at least `least` from all arrays within this value, and returns their number.
    fn delete_integers(&mut self, least: i64) -> usize {
        let Self::Array(elements) = self else { return 0 };
        let deleted = elements
            .extract_if(.., |element| matches!(element, Self::Integer(number) if *number >= least))
            .count();
        deleted + elements.iter_mut().map(|element| element.delete_integers(least)).sum::<usize>()
    }

    fn random_arrays(rng: &mut SmallRng, depth: usize) -> Self {
        let element = |rng: &mut SmallRng| match depth > 0 && rng.random_bool(0.2) {
            true => Self::random_arrays(rng, depth - 1),
            false => Self::Integer(rng.random_range(0..10)),
        };
        Self::Array((0..rng.random_range(0..25)).map(|_| element(rng)).collect())
    }
}

#[test]
fn deleting_from_nested_arrays_gives_the_document_of_the_model_also_on_a_follower() {
    for seed in 0..100 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut model = Model::Array(vec![Model::random_arrays(&mut rng, 2)]);
        let (mut sandbox, mut follower) = (sandbox_with(&model.text()), sandbox_with(&model.text()));
        let least = rng.random_range(0..10);
        let reply = super::run(&mut sandbox, &format!("DEL k $..[?(@>={least})]"));
        assert_eq!(reply, format!(":{}", model.delete_integers(least)), "seed {seed}");
        for change in sandbox.log().iter().filter_map(|(_, change)| change.as_ref()) {
            change.borrowed().commands(b"k", &mut |words| _ = follower.run(words)).unwrap();
        }
        assert_eq!([text_of(&sandbox), text_of(&follower)], [model.text(), model.text()], "seed {seed}");
        assert_sound(root_of(sandbox.value(b"k").unwrap()));
    }
}

#[test]
fn repeated_insertions_and_deletions_leave_no_run_for_each_element() {
    let mut sandbox = sandbox_with("[]");
    sandbox.checks_replica = false;
    for round in 0..300 {
        super::run(&mut sandbox, &format!("ARRINSERT k $ {} 1", [0, round / 2, round][round % 3]));
    }
    (0..150).for_each(|index| _ = super::run(&mut sandbox, &format!("DEL k $[{index}]")));
    // A run takes 48 bytes.
    assert!(sandbox.value(b"k").unwrap().borrowed().memory() < 150 * 48 / 2);
}
