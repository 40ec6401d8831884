//! Feeds a parser with damaged copies of valid inputs.
//!
//! A test whose name starts with `fuzz_` calls [`fuzz`]. As a unit test it tries the same
//! inputs every time. `make fuzz` tries random ones for `FUZZ_SECONDS`, with limited memory.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

const CASES_PER_ROUND: u32 = 500;
const MAX_EDITS: usize = 5;
/// Without a limit, repeats of repeats would make an input as large as the memory.
const MAX_REPEATED_BYTES: usize = 500;
/// An input normally takes less than a millisecond.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// The limits of the integer, float and time types.
const NUMBERS: &[&str] = &[
    "0",
    "-1",
    "256",
    "9999",
    "2147483648",
    "4294967295",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
    "1.8e19",
    "1e308",
];
const WORDS: &[&str] = &[
    "", " ", "\n", "\0", "é", "\u{2028}", "\\ud800", "\"", "\"\"", "\\", ",", ":", "=", "[", "]",
    "{", "}", "[]", "{}", "null", "true", "false", "NaN", "inf",
];

/// A change to an input that is split into tokens.
#[derive(Clone, Debug)]
enum Edit {
    /// Replaces a token that is a number.
    Number(Index, &'static str),
    Replace(Index, Vec<u8>),
    /// Replaces the second token with the first.
    Copy(Index, Index),
    /// Repeats some tokens the given number of times, which may be zero.
    Repeat(Index, usize, usize),
    Truncate(Index),
}

impl Edit {
    fn any() -> impl Strategy<Value = Self> {
        let at = any::<Index>;
        let word = select(WORDS).prop_map(|word| word.as_bytes().to_vec());
        let times = select(&[0, 0, 2, 2, 200][..]);
        prop_oneof![
            4 => (at(), select(NUMBERS)).prop_map(|(at, number)| Self::Number(at, number)),
            3 => (at(), word).prop_map(|(at, word)| Self::Replace(at, word)),
            1 => (at(), vec(any::<u8>(), 1..4)).prop_map(|(at, bytes)| Self::Replace(at, bytes)),
            3 => (at(), at()).prop_map(|(from, to)| Self::Copy(from, to)),
            3 => (at(), 1..12_usize, times).prop_map(|(at, len, n)| Self::Repeat(at, len, n)),
            1 => at().prop_map(Self::Truncate),
        ]
    }

    fn apply(self, tokens: &mut Vec<Vec<u8>>) {
        let count = tokens.len();
        match self {
            _ if count == 0 => {}
            Self::Number(at, number) => {
                let is_number = |token: &&mut Vec<u8>| token.iter().all(u8::is_ascii_digit);
                let mut numbers: Vec<_> = tokens.iter_mut().filter(is_number).collect();
                if !numbers.is_empty() {
                    **at.get_mut(&mut numbers) = number.into();
                }
            }
            Self::Replace(at, bytes) => tokens[at.index(count)] = bytes,
            Self::Copy(from, to) => tokens[to.index(count)] = from.get(tokens).clone(),
            Self::Repeat(at, length, times) => {
                let start = at.index(count);
                let range = start..count.min(start + length);
                let mut repeated = tokens[range.clone()].concat();
                repeated.truncate(MAX_REPEATED_BYTES);
                let repeated = repeated.repeat(times);
                tokens.splice(range, [repeated]);
            }
            Self::Truncate(at) => tokens.truncate(at.index(count)),
        }
    }
}

/// Splits `seed` into runs of digits, runs of letters and other bytes, and applies the edits.
fn damage(seed: &[u8], edits: Vec<Edit>) -> Vec<u8> {
    let is_same_run = |a: &u8, b: &u8| {
        (a.is_ascii_digit() && b.is_ascii_digit())
            || (a.is_ascii_alphabetic() && b.is_ascii_alphabetic())
    };
    let runs = seed.chunk_by(is_same_run);
    let mut tokens = runs.map(<[u8]>::to_vec).collect();
    for edit in edits {
        edit.apply(&mut tokens);
    }
    tokens.concat()
}

/// Ends the process if the same input is the latest one for too long. A thread cannot be killed.
fn watch_for_hangs(inputs: mpsc::Receiver<Vec<u8>>) {
    let mut latest = Vec::new();
    loop {
        match inputs.recv_timeout(HANG_TIMEOUT) {
            Ok(input) => latest = input,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                eprintln!("hang on the input: {}", latest.escape_ascii());
                std::process::abort();
            }
        }
    }
}

/// Calls `parse` with the seeds and with damaged copies of them. Fails if it panics or hangs.
///
/// `parse` returns whether it accepted the input. It must accept the seeds, or their copies would
/// hardly get past its first check.
#[track_caller]
pub fn fuzz(seeds: &[impl AsRef<[u8]>], parse: impl Fn(&[u8]) -> bool) {
    let seeds: Vec<_> = seeds.iter().map(|seed| seed.as_ref().to_owned()).collect();
    for seed in &seeds {
        assert!(parse(seed), "the seed is rejected: {}", seed.escape_ascii());
    }
    let inputs = (select(seeds), vec(Edit::any(), 1..=MAX_EDITS))
        .prop_map(|(seed, edits)| damage(&seed, edits));

    let seconds = std::env::var("FUZZ_SECONDS").ok();
    let seconds = seconds.map(|text| text.parse().expect("FUZZ_SECONDS must be a number"));
    let deadline = Instant::now() + Duration::from_secs(seconds.unwrap_or(0));
    let (progress, watched) = mpsc::channel();
    std::thread::spawn(move || watch_for_hangs(watched));

    let accepted = std::cell::Cell::new(0_u64);
    for round in 1_u64.. {
        let result = new_runner(seconds.is_some()).run(&inputs, |input| {
            progress.send(input.clone()).expect("the watchdog is gone");
            accepted.update(|count| count + u64::from(parse(&input)));
            Ok(())
        });
        if let Err(proptest::test_runner::TestError::Fail(reason, input)) = result {
            panic!("{reason}, on the input: {}", input.escape_ascii());
        }
        if Instant::now() >= deadline {
            let name = std::thread::current().name().unwrap_or_default().to_owned();
            let tried = round * u64::from(CASES_PER_ROUND);
            return println!("{name}: {tried} inputs, {} accepted", accepted.get());
        }
    }
}

/// Like [`fuzz`], for a parser that gets text.
#[track_caller]
pub fn fuzz_text(seeds: &[impl AsRef<[u8]>], parse: impl Fn(&str) -> bool) {
    fuzz(seeds, |input| parse(&String::from_utf8_lossy(input)));
}

fn new_runner(is_random: bool) -> TestRunner {
    let config = Config {
        cases: CASES_PER_ROUND,
        failure_persistence: None,
        ..Config::default()
    };
    if is_random {
        return TestRunner::new(config);
    }
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::default()))
}
