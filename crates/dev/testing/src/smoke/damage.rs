//! Random mutations of valid inputs, the same in every run.

use crate::smoke::Target;

/// The number of mutated inputs for each target.
const ROUNDS: usize = 4_000;
/// Longer inputs find nothing more and take longer.
const BYTES_MAX: usize = 4_096;
/// Boundary values of numbers, varints and texts.
const EDGES: [u8; 14] = [0, 1, 2, 8, 10, 16, 0x7f, 0x80, 0xff, b'"', b'\\', b'-', b' ', b'\n'];

/// Runs the target on each seed, and on mutations of the seeds. `name` seeds the random numbers.
///
/// # Panics
///
/// If the target panics. The input is then printed to standard error.
pub fn damage(seeds: &[Vec<u8>], name: &str, target: Target) {
    for seed in seeds {
        feed(seed, target);
    }
    let mut dice = Dice(name.bytes().fold(0, |sum, byte| sum.rotate_left(8) ^ u64::from(byte)));
    for _ in 0..ROUNDS {
        let mut input = seeds[dice.below(seeds.len())].clone();
        for _ in 0..=dice.below(4) {
            let other = &seeds[dice.below(seeds.len())];
            mutate(&mut input, other, &mut dice);
        }
        input.truncate(BYTES_MAX);
        feed(&input, target);
    }
}

fn feed(input: &[u8], target: Target) {
    let input = PrintOnPanic(input);
    target(input.0);
}

/// Prints the input if the target panics.
struct PrintOnPanic<'a>(&'a [u8]);

impl Drop for PrintOnPanic<'_> {
    #[expect(clippy::print_stderr, reason = "tests report to standard error")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the input was b\"{}\"", self.0.escape_ascii());
        }
    }
}

fn mutate(input: &mut Vec<u8>, other: &[u8], dice: &mut Dice) {
    let at = dice.below(input.len() + 1);
    let len = dice.below(8).min(input.len() - at);
    let edge = EDGES[dice.below(EDGES.len())];
    match dice.below(8) {
        0 => input.truncate(at),
        1 => drop(input.drain(at..at + len)),
        2 => input.insert(at, edge),
        3 => drop(input.splice(at..at + len, [edge; 9])),
        // Repeat a part of the input.
        4 => input.extend_from_within(at..at + len),
        // Join the beginning of one input and the end of another.
        5 => {
            input.truncate(at);
            input.extend_from_slice(&other[dice.below(other.len() + 1)..]);
        }
        6 => {
            if let Some(byte) = input.get_mut(at) {
                *byte = edge;
            }
        }
        _ => {
            if let Some(byte) = input.get_mut(at) {
                *byte ^= 1 << dice.below(8);
            }
        }
    }
}

/// A splitmix64 generator: it works from any state, and is three lines long.
struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `end`, which must not be 0.
    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).expect("it is below `end`, a usize")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_reach_a_branch_that_depends_on_one_byte() {
        let reached = std::panic::catch_unwind(|| {
            damage(&[b"\x01seed".to_vec()], "any", |bytes| assert_ne!(bytes.first(), Some(&0xff)));
        });
        assert!(reached.is_err());
    }

    #[test]
    fn random_numbers_are_the_same_in_every_run() {
        let numbers = || {
            let mut dice = Dice(7);
            [dice.next(), dice.next(), dice.next()]
        };
        assert_eq!(numbers(), numbers());
        assert_ne!(numbers()[0], numbers()[1]);
    }
}
