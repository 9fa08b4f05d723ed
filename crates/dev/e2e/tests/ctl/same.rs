//! Runs the same command lines with etcdctl and with our client, and compares stdout, stderr and the exit
//! code.
//!
//! Each client has a new member of the same kind to itself, because the commands write. Expected differences
//! are in the tables with their reasons. If an expected difference does not occur, the test fails.

mod access;
mod checks;
mod cluster;
mod concurrency;
mod errors;
mod keys;
mod leases;
mod watching;

use std::fmt::Write as _;

use api::etcdserverpb::ResponseHeader;
use etcd_rs_e2e::{Console, Member, Outcome, Settings, Shell, Target, real_is_before, run_alone};
use prost::Message as _;

/// A command line, and the expected difference.
type Line = (&'static str, Apart);

/// The parts of the outcome that differ, with the reason.
#[derive(Debug, Clone, Copy)]
enum Apart {
    Nothing,
    Stdout(&'static str),
    Stderr(&'static str),
    /// Stdout and stderr.
    Words(&'static str),
    Everything(&'static str),
    /// etcdctl 3.4 does not have the feature.
    Missing,
    /// An invalid flag: 3.4 prints the usage on stdout and the error twice. The first line of the error and
    /// the exit code are the same.
    Usage,
    /// The difference occurs only with members of etcd-rs.
    AtOurs(&'static Self),
    /// The difference occurs only with members of a real etcd.
    AtReal(&'static Self),
    /// The difference occurs only with an etcdctl before 3.7.
    Old(&'static Self),
    /// The differences before etcdctl 3.7, and from then on.
    ByVersion(&'static Self, &'static Self),
}
use Apart::{AtOurs, AtReal, ByVersion, Everything, Missing, Nothing, Old, Stderr, Stdout, Usage, Words};

impl Apart {
    fn at(self, target: Target) -> Self {
        match (self, target) {
            (AtOurs(apart), Target::InProcess | Target::Binary) | (AtReal(apart), Target::Real) => *apart,
            (Old(apart) | ByVersion(apart, _), _) if real_is_before("3.7") => apart.at(target),
            (ByVersion(_, apart), _) => apart.at(target),
            (AtOurs(_) | AtReal(_) | Old(_), _) => Nothing,
            (apart, _) => apart,
        }
    }
}

/// The comparable part of an outcome.
struct Seen {
    stdout: String,
    stderr: String,
    code: i32,
}

impl Seen {
    fn new(console: &Console, said: &Outcome) -> Self {
        // Omit the log of etcdctl's client library, which programs do not parse.
        let told: Vec<u8> = said
            .stderr
            .split_inclusive(|&byte| byte == b'\n')
            .filter(|line| !line.starts_with(b"{\"level\":"))
            .flatten()
            .copied()
            .collect();
        Self {
            stdout: console.masked(&with_ascii_frames(without_leader(&said.stdout))),
            stderr: console.masked(&told),
            code: said.code,
        }
    }

    fn first_complaint(&self) -> Option<&str> {
        self.stderr.lines().next()
    }
}

/// Our tables have the frames of etcdctl 3.6.
fn with_ascii_frames(output: Vec<u8>) -> Vec<u8> {
    let Ok(text) = str::from_utf8(&output) else { return output };
    text.replace('│', "|").replace('─', "-").replace(|c| "┌┬┐├┼┤└┴┘".contains(c), "+").into_bytes()
}

/// Encodes the response headers in an output again. Our members send `leader_id`, which etcdctl before 3.7 drops
/// in the format protobuf.
fn without_leader(mut output: &[u8]) -> Vec<u8> {
    // The commands for leases print only the header.
    if let Some(header) = ResponseHeader::decode(output).ok().filter(|header| header.member_id != 0) {
        return ResponseHeader { leader_id: 0, ..header }.encode_to_vec();
    }
    let mut kept = Vec::new();
    while let [first, rest @ ..] = output {
        kept.push(*first);
        output = rest;
        // The header is field 1, and begins with its own field 1.
        if let (0x0a, [_, 0x08, ..]) = (first, rest) {
            let mut after = rest;
            if let Ok(header) = ResponseHeader::decode_length_delimited(&mut after)
                && header.member_id != 0
            {
                kept.extend(ResponseHeader { leader_id: 0, ..header }.encode_length_delimited_to_vec());
                output = after;
            }
        }
    }
    kept
}

/// Runs every line with both clients, and fails with a list of the unexpected outcomes.
fn same(target: Target, lines: &[Line]) {
    run_alone(async {
        let settings = Settings { default_peer_url: true, ..Settings::default() };
        let for_theirs = Member::start_with(target, settings.clone()).await;
        let for_ours = Member::start_with(target, settings).await;
        let mut theirs = Console::new(Shell::theirs(&for_theirs), &for_theirs, "console");
        let mut ours = Console::new(Shell::ours(&for_ours), &for_ours, "console");
        let mut complaints = String::new();
        for (line, apart) in lines {
            let their_said = theirs.run(line);
            let our_said = ours.run(line);
            let their_seen = Seen::new(&theirs, &their_said);
            let our_seen = Seen::new(&ours, &our_said);
            complaints += &judged(line, apart.at(target), &their_seen, &our_seen);
        }
        assert!(complaints.is_empty(), "{target:?}:\n{complaints}");
    });
}

/// A message if the outcomes do not match the table.
fn judged(line: &str, apart: Apart, theirs: &Seen, ours: &Seen) -> String {
    let stdout = theirs.stdout != ours.stdout;
    let stderr = theirs.stderr != ours.stderr;
    let code = theirs.code != ours.code;
    let (differs, reason) = match apart {
        Nothing => ([false; 3], ""),
        Stdout(reason) => ([true, false, false], reason),
        Stderr(reason) => ([false, true, false], reason),
        Words(reason) => ([true, true, false], reason),
        Everything(reason) => ([stdout, stderr, true], reason),
        Missing if theirs.code != 0 => ([stdout, stderr, code], ""),
        Missing => ([false; 3], "3.4 does not have it"),
        Usage if theirs.first_complaint() == ours.first_complaint() => ([stdout, stderr, false], ""),
        Usage => ([false; 3], "the complaints begin alike"),
        AtOurs(_) | AtReal(_) | Old(_) | ByVersion(..) => unreachable!("the target has been chosen"),
    };
    let mut complaint = String::new();
    if differs != [stdout, stderr, code] {
        let mut tell = |text: String| complaint.push_str(&text);
        tell(format!("=== {line} ({reason})\n"));
        tell(format!("--- etcdctl: {}\n{}2> {}\n", theirs.code, theirs.stdout, theirs.stderr));
        tell(format!("--- ours: {}\n{}2> {}\n", ours.code, ours.stdout, ours.stderr));
        writeln!(complaint).unwrap();
    }
    complaint
}

/// Creates two tests from a table: with members of etcd-rs, and with members of a real etcd.
macro_rules! same_everywhere {
    ($lines:expr) => {
        #[test]
        fn at_our_members() {
            crate::same::same(etcd_rs_e2e::Target::Binary, $lines);
        }

        #[test]
        fn at_real_members() {
            crate::same::same(etcd_rs_e2e::Target::Real, $lines);
        }
    };
}
use same_everywhere;
