//! Compares filter matching with `topic_matches_sub` of Eclipse Paho's Python client, an independent and
//! widely used implementation.
//!
//! Requires Debian's python3-paho-mqtt package.

use std::io::{BufRead, BufReader, BufWriter, Write};
use std::process::{Command, Stdio};

use phalanx_topics::{Filter, TopicName};

/// A Python script that reads lines of a filter, a tab and a topic, and prints 1 for a match or 0 otherwise.
const ORACLE: &str = "
import sys
from paho.mqtt.client import topic_matches_sub
for line in sys.stdin:
    filter, topic = line.rstrip('\\n').split('\\t')
    print(int(topic_matches_sub(filter, topic)))
";

const LEVELS: &[&str] = &["a", "b", "ab", "", "$", "$SYS", "ä", " ", "a b", "0"];

/// A deterministic pseudorandom number generator.
struct Random(u64);

impl Random {
    /// Returns a number below `bound`, using SplitMix64 (Steele, Lea and Flood, 2014).
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn level(&mut self) -> &'static str {
        LEVELS[self.below(LEVELS.len())]
    }

    /// Generates a topic, and a filter by mutating it slightly. Independent pairs would almost never match.
    fn pair(&mut self) -> (Filter, TopicName) {
        loop {
            let topic: Vec<&str> = (0..=self.below(5)).map(|_| self.level()).collect();
            let mut filter = topic.clone();
            for level in &mut filter {
                match self.below(10) {
                    0 => *level = self.level(),
                    1..=4 => *level = "+",
                    _ => {}
                }
            }
            match self.below(8) {
                0 => filter.push("+"),
                1 => drop(filter.pop()),
                _ => {}
            }
            if self.below(3) == 0 {
                filter.truncate(self.below(filter.len() + 1));
                filter.push("#");
            }
            if let (Ok(filter), Ok(topic)) =
                (Filter::new(&filter.join("/")), TopicName::new(&topic.join("/")))
            {
                return (filter, topic);
            }
        }
    }
}

/// Compares `count` pairs, using a single Python process.
fn compare(count: usize, seed: u64) {
    let mut oracle = Command::new("/usr/bin/python3");
    let oracle = oracle.args(["-c", ORACLE]).env("PYTHONIOENCODING", "utf-8");
    let mut oracle = oracle.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (input, output) = (oracle.stdin.take().unwrap(), oracle.stdout.take().unwrap());
    let writer = std::thread::spawn(move || {
        let (mut random, mut input) = (Random(seed), BufWriter::new(input));
        for (filter, topic) in (0..count).map(|_| random.pair()) {
            writeln!(input, "{filter}\t{topic}").unwrap();
        }
    });
    let (mut random, mut matched, mut compared) = (Random(seed), 0, 0);
    for answer in BufReader::new(output).lines() {
        let (filter, topic) = random.pair();
        let matches = filter.matches(&topic);
        assert_eq!(answer.unwrap(), if matches { "1" } else { "0" }, "{filter:?} {topic:?}");
        (matched, compared) = (matched + usize::from(matches), compared + 1);
    }
    writer.join().unwrap();
    assert!(oracle.wait().unwrap().success());
    assert_eq!(compared, count);
    assert!((count / 5..count * 4 / 5).contains(&matched), "{matched} of {count} match");
}

#[test]
#[ignore = "needs: paho"]
fn filter_matching_agrees_with_paho() {
    compare(20_000, 1);
}

#[test]
#[ignore = "slow: compares a million pairs, which takes half a minute; needs: paho"]
fn filter_matching_agrees_with_paho_on_a_million_pairs() {
    compare(1_000_000, 2);
}
