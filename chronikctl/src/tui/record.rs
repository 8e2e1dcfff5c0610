//! Records a session as one JSON line per update, with the whole cluster once a minute and only its differences in
//! between. `replay` plays it back.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::data::Update;
use crate::exit::Failure;

/// An update with its timestamp. The field order is part of the format: `replay` classifies lines by their prefix.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RecordedUpdate {
    pub(super) at_ms: u64,
    /// Whether `update` is only the difference from the previous poll.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_difference: bool,
    #[serde(rename = "news")]
    pub(super) update: Value,
}

/// Writes updates to a recording.
pub(super) struct Recorder {
    file: BufWriter<File>,
    last: Option<Value>,
    full_state_at_ms: u64,
    at_ms: u64,
}

/// Interval between full states; deltas are written in between.
const FULL_STATE_INTERVAL_MS: u64 = 60_000;

impl Recorder {
    pub(super) fn create(path: &Path) -> Result<Recorder, Failure> {
        let file = File::create(path).map_err(|error| file_error(path, &error))?;
        Ok(Recorder {
            file: BufWriter::new(file),
            last: None,
            full_state_at_ms: 0,
            at_ms: 0,
        })
    }

    pub(super) fn write(&mut self, at_ms: u64, update: &Update) -> io::Result<()> {
        // Keep timestamps monotonic even if the clock is set back.
        let at_ms = at_ms.max(self.at_ms);
        self.at_ms = at_ms;
        let mut line = RecordedUpdate {
            at_ms,
            is_difference: false,
            update: serde_json::to_value(update)?,
        };

        if matches!(update, Update::Polled(_)) {
            match self.last.take() {
                Some(last) if at_ms < self.full_state_at_ms + FULL_STATE_INTERVAL_MS => {
                    let difference = find_difference(&last, &line.update);
                    line.is_difference = true;
                    self.last = Some(std::mem::replace(&mut line.update, difference));
                }
                _ => {
                    self.full_state_at_ms = at_ms;
                    self.last = Some(line.update.clone());
                }
            }
        }

        serde_json::to_writer(&mut self.file, &line)?;
        self.file.write_all(b"\n")?;
        self.file.flush()
    }
}

/// If two objects have the same keys, or two arrays the same length, their difference is an object with the differences
/// of the elements that have changed. Any other difference is an array that holds the new value.
fn find_difference(old: &Value, new: &Value) -> Value {
    let mut changes = Map::new();
    match (old, new) {
        (Value::Object(old), Value::Object(new)) if old.keys().eq(new.keys()) => {
            for ((key, old), new) in old.iter().zip(new.values()) {
                if old != new {
                    changes.insert(key.clone(), find_difference(old, new));
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                if old != new {
                    changes.insert(index.to_string(), find_difference(old, new));
                }
            }
        }
        _ => return Value::Array(vec![new.clone()]),
    }
    Value::Object(changes)
}

/// Returns `None` if the difference does not fit the value, which means that the recording is damaged.
pub(super) fn apply_difference(value: &mut Value, difference: Value) -> Option<()> {
    match difference {
        Value::Array(mut replacement) => *value = replacement.pop()?,
        Value::Object(changes) => {
            for (key, change) in changes {
                let element = match &mut *value {
                    Value::Array(elements) => elements.get_mut(key.parse::<usize>().ok()?)?,
                    other => other.get_mut(&key)?,
                };
                apply_difference(element, change)?;
            }
        }
        _ => return None,
    }
    Some(())
}

pub(super) fn file_error(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::replay::Player;
    use super::*;
    use crate::cluster::{Cluster, Partition, Topic};

    fn data(at_ms: u64, leaders: &[u64]) -> Cluster {
        let partitions = leaders.iter().map(|leader| Partition {
            leader: Some(*leader),
            ..Partition::default()
        });
        let topic = Topic {
            partitions: partitions.collect(),
            ..Topic::default()
        };
        Cluster {
            at_ms,
            topics: vec![topic],
            ..Cluster::default()
        }
    }

    fn any_value() -> impl Strategy<Value = Value> {
        (0..3)
            .prop_map(Value::from)
            .prop_recursive(3, 16, 2, |inner| {
                prop_oneof![
                    prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                    prop::collection::btree_map("[01a]", inner, 0..3).prop_map(Value::from_iter),
                ]
            })
    }

    proptest! {
        #[test]
        fn a_difference_restores_the_value_and_no_other_panics(old in any_value(), new in any_value()) {
            let mut restored = old.clone();
            prop_assert!(apply_difference(&mut restored, find_difference(&old, &new)).is_some());
            prop_assert_eq!(&restored, &new);
            apply_difference(&mut restored, old);
        }
    }

    #[test]
    fn a_recording_with_deltas_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("record.jsonl");
        let polls = [data(1000, &[1; 50]), data(2000, &[1; 50]), {
            let mut leaders = [1; 50];
            leaders[7] = 2;
            data(3000, &leaders)
        }];
        let mut recorder = Recorder::create(&file).unwrap();
        for poll in &polls {
            let update = Update::Polled(Box::new(poll.clone()));
            recorder.write(poll.at_ms, &update).unwrap();
        }

        recorder
            .write(3500, &Update::Failed("gone".to_owned()))
            .unwrap();
        let text = std::fs::read_to_string(&file).unwrap();
        let lengths: Vec<usize> = text.lines().map(str::len).collect();
        assert!(lengths[1] * 10 < lengths[0], "{lengths:?}");

        let mut player = Player::open(&file).unwrap();
        for poll in polls {
            let (at_ms, update) = player.next().unwrap();
            assert_eq!(at_ms, poll.at_ms);
            assert_eq!(update, Update::Polled(Box::new(poll)));
        }

        assert_eq!(
            player.next(),
            Some((3500, Update::Failed("gone".to_owned())))
        );
        assert_eq!(player.next(), None);
    }
}
