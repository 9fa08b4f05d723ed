//! Runs the scripts. Member 1 leads 2 and 3, the election timeout is a second, and the probation ten.
//!
//! `set MEMBER NAME=VALUE…` changes facts; times are milliseconds. `wait` passes up to an hour, until the policy decides.
//! `moved` and `failed` end that transfer, after which member 1 leads again. `rest` passes the time of its rest.

use super::*;

const STEP: Duration = Duration::from_millis(100);

struct Script {
    policy: Policy,
    facts: Facts,
    decision: Option<Decision>,
}

impl Script {
    fn new() -> Self {
        let voter = Voter { silence: Some(STEP), matched: Some(1000), report: Some(Report::default()) };
        let facts = Facts { last: 1000, voters: [(2, voter), (3, voter)].into(), ..Facts::default() };
        Self { policy: Policy::new(10 * STEP, 100 * STEP), facts, decision: None }
    }

    fn set(&mut self, member: u64, setting: &str) {
        let (name, value) = setting.split_once('=').unwrap();
        let value: u32 = value.parse().unwrap();
        let time = Duration::from_millis(value.into());
        match (self.facts.voters.get_mut(&member), name) {
            (None, "removed") => self.facts.is_removed = value == 1,
            (None, "writing") => self.facts.writing_for = time,
            (Some(voter), "silence") => voter.silence = Some(time),
            (Some(voter), "behind") => voter.matched = Some(self.facts.last - u64::from(value)),
            (voter, _) => {
                let report = voter.map_or(&mut self.facts.own, |voter| voter.report.as_mut().unwrap());
                match name {
                    "sync" => report.write_time = time,
                    "priority" => report.priority = value,
                    "reaches" => report.reached = value,
                    "cut-off" => report.is_cut_off = value == 1,
                    "rests" => report.rests = value == 1,
                    _ => panic!("unknown setting {name}"),
                }
            }
        }
    }

    fn pass_until(&mut self, is_over: impl Fn(&mut Self) -> bool) -> Duration {
        let mut passed = Duration::ZERO;
        while !is_over(self) && passed < 36_000 * STEP {
            passed += STEP;
            self.facts.now += STEP;
        }
        passed
    }

    fn run(&mut self, command: &str) -> String {
        match &command.split(' ').collect::<Vec<_>>()[..] {
            ["set", member, settings @ ..] => {
                settings.iter().for_each(|one| self.set(member.parse().unwrap(), one));
            }
            [end @ ("moved" | "failed")] => {
                self.policy.ended(self.decision.unwrap(), *end == "moved", self.facts.now);
            }
            ["rest"] => {
                return format!(
                    "rests for {:?}\n",
                    self.pass_until(|this| !this.policy.rests(this.facts.now))
                );
            }
            ["wait"] => {
                let passed = self.pass_until(|this| {
                    this.decision = this.policy.decide(&this.facts);
                    this.decision.is_some()
                });
                let told = |Decision { to, reason }| format!("to {to} after {passed:?}: {reason:?}\n");
                return self.decision.map_or_else(|| "stays\n".to_owned(), told);
            }
            _ => panic!("unknown command {command}"),
        }
        String::new()
    }
}

#[test]
fn scripts() {
    testing::golden::run(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/policy"), Script::new, Script::run);
}
