//! Admin credentials: which grants are accepted, and that snapshots preserve them.

use super::builders::Fixture;
use crate::state::access::CREDENTIALS_MAX;
use crate::state::{Command, Operation, Outcome, Rejection, State};
use capstan_proto::access::{AccessChange, Credential, Identity, Kind, Role, Token};
use capstan_proto::env::{RealRandom, UnixMs};
use capstan_proto::level::Level;

fn grant(name: &str, role: Role, token: Option<&Token>) -> Operation {
    let kind = if token.is_some() { Kind::Token } else { Kind::Certificate };
    let identity = Identity::new(kind, name).expect("a name");
    Operation::Access(AccessChange::Grant(Credential::asked(identity, role, token.map(Token::hash))))
}

#[test]
fn credentials_need_level_6_survive_a_snapshot_and_are_limited() {
    let (mut bench, [token, other]) = (Fixture::cluster(), [(); 2].map(|()| Token::draw(&RealRandom)));
    let early = bench.command(None, grant("ci", Role::Viewer, Some(&token)));
    assert!(matches!(early.clone().for_log(Level::FIFTH), Err(Rejection::LevelTooLow { .. })));
    bench.done(Operation::Raise { level: Level::SIXTH, evidence: String::new() });
    let topology = bench.state.topology().clone();
    bench.done(early.for_log(Level::SIXTH).expect("it has a form").operation);
    assert_eq!(bench.refused(grant("ci", Role::Owner, Some(&other))).code(), "TOKENEXISTS");
    assert_eq!(bench.refused(grant("twin", Role::Owner, Some(&token))).code(), "TOKENEXISTS");
    [Role::Owner, Role::Operator].into_iter().for_each(|role| _ = bench.done(grant("ci", role, None)));
    assert_eq!(bench.state.topology(), &topology, "no row tells of them");

    let read = State::decode(&bench.state.encode().expect("bytes")).expect("a state");
    assert_eq!(read.credentials(), bench.state.credentials());
    let found = read.credentials().iter().map(|it| format!("{} {} {}", it.identity, it.role, it.granted_by));
    assert_eq!(Vec::from_iter(found), ["token:ci viewer test", "cert:ci operator test"]);
    assert!(read.credentials().with_hash(token.hash()).is_some());
    assert!(read.credentials().with_hash(other.hash()).is_none());

    (2..CREDENTIALS_MAX).for_each(|n| _ = bench.done(grant(&n.to_string(), Role::Viewer, None)));
    assert!(matches!(bench.refused(grant("more", Role::Viewer, None)), Rejection::Full { .. }));
    bench.done(grant("ci", Role::Viewer, None));
}

#[test]
fn token_that_expires_needs_level_8_and_gives_way_to_a_new_one_of_its_name() {
    let mut bench = Fixture::cluster();
    bench.done(Operation::Raise { level: Level::EIGHTH, evidence: String::new() });
    let identity = Identity::new(Kind::Token, "ci").expect("a name");
    let mut grant_at = |now_ms, expires_ms| {
        let asked = Credential::asked(identity.clone(), Role::Viewer, Some(Token::draw(&RealRandom).hash()));
        let grant = AccessChange::Grant(Credential { expires: Some(UnixMs(expires_ms)), ..asked });
        let command = Command { at: UnixMs(now_ms), ..bench.command(None, Operation::Access(grant)) };
        assert!(matches!(command.clone().for_log(Level::SEVENTH), Err(Rejection::LevelTooLow { .. })));
        match bench.apply(&command.for_log(Level::EIGHTH).expect("it has a form")).outcome {
            Outcome::Done { .. } => "done".to_owned(),
            Outcome::Rejected(why) => why.code().to_owned(),
        }
    };
    let outcomes =
        [(100, 100), (100, 200), (199, 300), (200, 300)].map(|(now, expires)| grant_at(now, expires));
    assert_eq!(outcomes, ["EXPIRED", "done", "TOKENEXISTS", "done"]);
    let read = State::decode(&bench.state.encode().expect("bytes")).expect("a state");
    assert_eq!(read.credentials().get(&identity).and_then(|it| it.expires), Some(UnixMs(300)));
}
