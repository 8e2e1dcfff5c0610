//! The key of each message, and thus its partition: none, sequential, uniform, Zipf, one hot key, or lines of a file.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::str::FromStr;
use std::sync::Arc;

use crate::units::{self, UnitError};

const EXPECTED: &str = "a key distribution: none, round-robin, seq, random:N, zipf:S,N, hot:P (P between 0 and 1) or file:PATH";
/// Number of keys drawn in advance; the send loop only iterates over them.
const DRAWN: usize = 1 << 16;
pub(crate) const KEYS_MAX: u64 = 10_000_000;
/// Number of keys besides the hot key.
const COLD_KEYS: u64 = 10_000;
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Brokers reject records that are much larger.
const LINE_BYTES_MAX: usize = 64 << 10;

/// A distribution of keys.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum KeySpec {
    None,
    /// No keys; each producer writes to the partitions in turn.
    RoundRobin,
    /// Every message has a key of its own.
    Sequence,
    Random {
        keys: u64,
    },
    Zipf {
        exponent: f64,
        keys: u64,
    },
    /// One key gets this share of all messages.
    Hot {
        share: f64,
    },
    /// Each producer uses the lines in order, starting with the first.
    File(KeyFile),
}

/// The lines of a file, read once for all producers.
#[derive(Clone, PartialEq)]
pub(crate) struct KeyFile {
    path: String,
    lines: Arc<[Box<[u8]>]>,
}

/// A sequence of keys, used cyclically.
#[derive(Debug)]
pub(crate) struct Keys {
    drawn: Vec<u64>,
    at: usize,
    sequence: Option<u64>,
    bytes: [u8; 8],
    lines: Option<Arc<[Box<[u8]>]>>,
}

impl KeySpec {
    pub(crate) fn mean_bytes(&self) -> f64 {
        match self {
            Self::None | Self::RoundRobin => 0.0,
            Self::Sequence | Self::Random { .. } | Self::Zipf { .. } | Self::Hot { .. } => {
                size_of::<u64>() as f64
            }
            Self::File(file) => {
                let total: usize = file.lines.iter().map(|line| line.len()).sum();
                total as f64 / file.lines.len() as f64
            }
        }
    }
}

impl Keys {
    pub(crate) fn new(spec: &KeySpec, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let drawn = match *spec {
            KeySpec::None | KeySpec::RoundRobin | KeySpec::Sequence | KeySpec::File(_) => {
                Vec::new()
            }
            KeySpec::Random { keys } => draw(|| random.u64(0..keys)),
            KeySpec::Hot { share } => draw(|| {
                if random.f64() < share {
                    0
                } else {
                    random.u64(1..=COLD_KEYS)
                }
            }),
            KeySpec::Zipf { exponent, keys } => {
                let cumulative = zipf(exponent, keys);
                let total = cumulative.last().copied().unwrap_or(1.0);
                draw(|| {
                    let at = random.f64() * total;
                    cumulative.partition_point(|below| *below <= at) as u64
                })
            }
        };

        Self {
            drawn,
            at: 0,
            // Senders start far apart, so that no two of them use the same keys.
            sequence: (*spec == KeySpec::Sequence).then_some(seed << 40),
            bytes: [0; 8],
            lines: match spec {
                KeySpec::File(file) => Some(Arc::clone(&file.lines)),
                _ => None,
            },
        }
    }

    /// The key of the next message.
    pub(crate) fn next_key(&mut self) -> Option<&[u8]> {
        if let Some(lines) = &self.lines {
            let line = &lines[self.at];
            self.at = (self.at + 1) % lines.len();
            return Some(line);
        }

        let key = match (&mut self.sequence, self.drawn.len()) {
            (Some(next), _) => {
                *next = next.wrapping_add(1);
                *next
            }
            (None, 0) => return None,
            (None, length) => {
                self.at = (self.at + 1) % length;
                self.drawn[self.at]
            }
        };
        self.bytes = key.to_be_bytes();
        Some(&self.bytes)
    }
}

impl FromStr for KeySpec {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        if let Some(path) = text.strip_prefix("file:") {
            let read = KeyFile::read(path).map_err(|expected| UnitError::new(text, expected))?;
            return Ok(Self::File(read));
        }

        let parse = || -> Option<Self> {
            let (name, rest) = text.split_once(':').unwrap_or((text, ""));
            let keys = |text: &str| {
                let keys = units::count(text).ok()?;
                (1..=KEYS_MAX).contains(&keys).then_some(keys)
            };
            match name {
                "none" => Some(Self::None),
                "round-robin" => Some(Self::RoundRobin),
                "seq" => Some(Self::Sequence),
                "random" => Some(Self::Random { keys: keys(rest)? }),
                "zipf" => {
                    let (exponent, count) = rest.split_once(',')?;
                    let exponent: f64 = exponent.trim().parse().ok()?;
                    let keys = keys(count)?;
                    (0.0..=10.0)
                        .contains(&exponent)
                        .then_some(Self::Zipf { exponent, keys })
                }
                "hot" => {
                    let share: f64 = rest.parse().ok()?;
                    (0.0..=1.0).contains(&share).then_some(Self::Hot { share })
                }
                _ => None,
            }
        };
        parse().ok_or_else(|| UnitError::new(text, EXPECTED))
    }
}

impl KeyFile {
    /// Reads a key file; the error describes what was expected.
    fn read(path: &str) -> Result<Self, &'static str> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|failed| match failed.kind() {
                io::ErrorKind::NotFound => "an existing file",
                _ => "a file that can be read",
            })?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err("a file of keys of at most 64 MiB");
        }

        let text = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
        let lines: Arc<[Box<[u8]>]> = text
            .split(|byte| *byte == b'\n')
            .map(|line| line.strip_suffix(b"\r").unwrap_or(line).into())
            .collect();
        let are_keys = lines
            .iter()
            .all(|line| (1..=LINE_BYTES_MAX).contains(&line.len()));
        if !are_keys {
            return Err("a file with a key of 1 byte to 64 KiB on each line");
        }

        Ok(Self {
            path: path.to_owned(),
            lines,
        })
    }
}

/// Shows only the source of the keys, so that results do not list them all.
impl fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {} lines", self.path, self.lines.len())
    }
}

fn draw(mut one: impl FnMut() -> u64) -> Vec<u64> {
    (0..DRAWN).map(|_| one()).collect()
}

/// Cumulative weights `1 / rank^exponent`.
fn zipf(exponent: f64, keys: u64) -> Vec<f64> {
    let mut sum = 0.0;
    (1..=keys)
        .map(|rank| {
            sum += (rank as f64).powf(-exponent);
            sum
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn counts(spec: &str, draws: usize) -> HashMap<Vec<u8>, usize> {
        let mut keys = Keys::new(&spec.parse().unwrap(), 5);
        let mut counts = HashMap::new();
        for _ in 0..draws {
            *counts.entry(keys.next_key().unwrap().to_vec()).or_default() += 1;
        }
        counts
    }

    #[test]
    fn no_key_is_no_key() {
        assert_eq!(Keys::new(&KeySpec::None, 1).next_key(), None);
    }

    #[test]
    fn sequences_never_repeat() {
        assert_eq!(counts("seq", 10_000).len(), 10_000);
    }

    #[test]
    fn key_shares_match_the_spec() {
        let hot = counts("hot:0.3", 60_000);
        let share = hot[&vec![0; 8]] as f64 / 60_000.0;
        assert!((share - 0.3).abs() < 0.02, "{share}");
        assert_eq!(counts("random:10", 60_000).len(), 10);
        let zipf = counts("zipf:1,1000", 60_000);
        let first = zipf[&vec![0; 8]] as f64;
        let second = zipf[&1u64.to_be_bytes().to_vec()] as f64;
        assert!((first / second - 2.0).abs() < 0.3, "{first} {second}");
    }

    #[test]
    fn lines_of_a_file_come_in_turn() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys");
        let spec = format!("file:{}", path.display());
        let rejected = || spec.parse::<KeySpec>().unwrap_err().to_string();
        assert!(rejected().contains("an existing file"));

        for wrong in ["", "\n", "a\n\nb\n"] {
            std::fs::write(&path, wrong).unwrap();
            assert!(rejected().contains("on each line"), "{wrong:?}");
        }

        std::fs::write(&path, "one\r\ntwo\nthree").unwrap();
        let spec: KeySpec = spec.parse().unwrap();
        assert!(format!("{spec:?}").ends_with("3 lines)"), "{spec:?}");
        let mut keys = Keys::new(&spec, 9);
        for line in ["one", "two", "three", "one"] {
            assert_eq!(keys.next_key(), Some(line.as_bytes()));
        }
    }

    #[test]
    fn invalid_specs_are_rejected() {
        for wrong in [
            "",
            "random:0",
            "random",
            "zipf:1",
            "zipf:-1,5",
            "hot:2",
            "some",
        ] {
            assert!(wrong.parse::<KeySpec>().is_err(), "{wrong}");
        }
    }
}
