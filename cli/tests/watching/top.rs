//! Tests of `capstan top`, in a pseudo-terminal and in a pipe.

use super::{start, token};
use capstan_testkit::admin::run;
use capstan_testkit::dev::DevCluster;
use capstan_testkit::process::{Process, signal, utility};
use capstan_testkit::talk::{Talk, key_in};
use capstan_testkit::wait::{LIMIT, eventually, wait_for};
use rustix::process::Signal;
use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;

const ROWS: u16 = 24;
const COLUMNS: u16 = 80;

/// `capstan top` in a pseudo-terminal of 80 by 24, which `script` provides.
struct Terminal {
    script: Process,
    /// The file with all that was written to the terminal.
    written: PathBuf,
}

impl Terminal {
    fn open(dev: &DevCluster, no_color: &str) -> Self {
        Self::open_with(dev, no_color, &[])
    }

    fn open_with(dev: &DevCluster, no_color: &str, variables: &[(&str, &str)]) -> Self {
        let written = dev.dir().join(format!("terminal{no_color}"));
        let line = format!("stty rows {ROWS} cols {COLUMNS} && exec \"$CAPSTAN\" top");
        let mut command = utility("script");
        command.args(["--quiet", "--return", "--flush", "--command", &line, "/dev/null"]);
        command.envs([("NO_COLOR", no_color), ("SHELL", "/bin/sh"), ("CAPSTAN_META", &dev.admin.meta)]);
        command.env("CAPSTAN", dev.binary()).env("CAPSTAN_SECRET_FILE", dev.secret_file());
        command.envs(variables.iter().copied());
        command.stdin(Stdio::piped()).stdout(std::fs::File::create(&written).expect("a file"));
        Self { script: Process::spawn(&mut command).expect("script runs"), written }
    }

    fn screen(&self) -> vt100::Screen {
        let [rows, columns] = [ROWS, COLUMNS].map(|size| size.try_into().expect("not zero"));
        let mut terminal = vt100::Parser::new(rows, columns, 0);
        terminal.process(&std::fs::read(&self.written).expect("the file is there"));
        terminal.screen().clone()
    }

    /// Waits until the screen has all `texts` at once.
    #[track_caller]
    fn expect(&self, texts: &[&str]) -> vt100::Screen {
        let has_all = |screen: &vt100::Screen| texts.iter().all(|text| screen.contents().contains(text));
        let found = wait_for(LIMIT, || Some(self.screen()).filter(has_all));
        found.unwrap_or_else(|| panic!("no {texts:?} in\n{}", self.screen().contents()))
    }

    fn press(&mut self, keys: &str) {
        self.script.child.stdin.as_mut().expect("a pipe").write_all(keys.as_bytes()).expect("script reads");
    }
}

fn has_colours(screen: &vt100::Screen) -> bool {
    let mut cells = (0..ROWS).flat_map(|row| (0..COLUMNS).filter_map(move |column| screen.cell(row, column)));
    cells.any(|cell| cell.fgcolor() != vt100::Color::Default)
}

#[test]
#[ignore = "needs script(1)"]
fn top_follows_a_failover_sorts_and_restores_the_terminal() {
    let dev = start();
    let (first, last) = (dev.nodes()[0], dev.nodes()[3]);
    let mut terminal = Terminal::open(&dev, "");
    let screen = terminal.expect(&["Every slot is served", "4 of 4 nodes up", "SHARD*", "DISK", "q quit"]);
    assert!(screen.alternate_screen() && has_colours(&screen));

    signal(dev.pid_at(first.port()).expect("it runs"), Signal::KILL);
    terminal.expect(&["promoted node", &format!("{first} 1 replica")]);
    terminal.press("\x1b[Dr");
    eventually("the highest address comes first", || {
        let contents = terminal.expect(&["NODE^"]).contents();
        contents
            .lines()
            .skip_while(|line| !line.starts_with("NODE^"))
            .nth(1)?
            .strip_prefix(&last.to_string())
            .map(drop)
    });
    terminal.press("q");
    assert!(terminal.script.wait().success());
    assert!(!terminal.screen().alternate_screen() && !terminal.screen().hide_cursor());

    let mut plain = Terminal::open(&dev, "1");
    assert!(!has_colours(&plain.expect(&["Every slot is served", "q quit"])));
    plain.press("\x03");
    assert!(plain.script.wait().success());
}

#[test]
#[ignore = "slow"]
fn top_prints_one_frame_into_a_pipe_with_the_keys_and_the_hot_slot() {
    let dev = start();
    let (mut primary, key) = (Talk::to(dev.nodes()[0].port()), key_in(77));
    let viewer = token(&dev, "viewer", &["--role", "viewer"]);
    let frame = eventually("the hot slot is named", || {
        (0..2000).for_each(|_| primary.say(&format!("INCR {key}")));
        (0..2000).for_each(|_| drop(primary.hear()));
        let (code, frame, error) =
            run(dev.admin.command(&["top", "--sort", "commands"]).env("CAPSTAN_TOKEN", &viewer));
        assert_eq!(code, 0, "{error}");
        (frame.contains("slot 77 is hot") && frame.contains(" 1 keys ")).then_some(frame)
    });
    let first_row = frame.lines().skip_while(|line| !line.contains("CMD/S*")).nth(1).expect("a table");
    assert!(first_row.starts_with(&dev.nodes()[0].to_string()) && first_row.contains("hot slot"), "{frame}");
    assert!(!frame.contains('\x1b'), "{frame}");
}

#[test]
#[ignore = "needs script(1)"]
fn top_exits_when_its_token_is_revoked() {
    let dev = start();
    let mut terminal =
        Terminal::open_with(&dev, "", &[("CAPSTAN_TOKEN", &token(&dev, "vic", &["--role", "viewer"]))]);
    terminal.expect(&["Every slot is served"]);
    assert_eq!(dev.admin.run(&["access", "revoke-token", "vic"]).0, 0);
    assert!(!terminal.expect(&["revoked"]).contents().contains("does not answer"));
    let exit = eventually("top exits", || terminal.script.child.try_wait().expect("a child"));
    assert_eq!(exit.code(), Some(1));
}
