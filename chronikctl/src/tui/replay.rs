//! Replays a recording. Lines are read when they are due; seeking uses an index of the full-state lines, one per
//! minute. Memory holds only one line, the last poll and the index, however long the recording is.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;
use tokio::sync::mpsc::Sender;

use super::data::Update;
use super::record::{RecordedUpdate, apply_difference, file_error};
use super::state::Event;
use crate::exit::Failure;

/// Reads updates one at a time, from any position.
pub(super) struct Player {
    file: BufReader<File>,
    position: u64,
    index: Index,
    last: Option<Value>,
    line: Vec<u8>,
}

/// File offsets by timestamp.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// Full-state lines, where reading can start.
    full_states: Vec<(u64, u64)>,
    /// Lines with events, which are shown long after they happened.
    events: Vec<(u64, u64)>,
    /// The file offset up to which lines are indexed, and the timestamp there.
    reached: u64,
    reached_ms: u64,
}

/// A replay control.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ReplayControl {
    Speed {
        speed: f64,
        is_paused: bool,
    },
    /// Steps to the next poll.
    Step,
    /// Steps to the previous poll.
    Back,
    /// Seeks forward or back by this many milliseconds.
    By(i64),
    /// Seeks to the end.
    End,
}

/// The kind of a line, determined from its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Head {
    FullState,
    Events,
    Other,
}

/// Upper bound on the length of that prefix.
const HEAD: u64 = 80;
/// Maximum number of indexed event lines; later ones are shown only when playback passes them.
const MAX_INDEXED_EVENTS: usize = 100_000;
/// Number of event lines loaded from before the position where reading starts.
const EARLIER: usize = 200;

impl Player {
    pub(super) fn open(path: &Path) -> Result<Player, Failure> {
        let file = File::open(path).map_err(|error| file_error(path, &error))?;
        Ok(Player {
            file: BufReader::new(file),
            position: 0,
            index: Index::default(),
            last: None,
            line: Vec::new(),
        })
    }

    /// Returns the next update with its timestamp, or none at the end. A truncated last line is ignored.
    pub(super) fn next(&mut self) -> Option<(u64, Update)> {
        let line = self.read().ok().flatten()?;
        if line.is_difference {
            let last = self.last.as_mut()?;
            apply_difference(last, line.update)?;
            return Some((line.at_ms, Update::deserialize(&*last).ok()?));
        }

        let update = Update::deserialize(&line.update).ok()?;
        if matches!(update, Update::Polled(_)) {
            self.last = Some(line.update);
        }
        Some((line.at_ms, update))
    }

    /// Emits the updates that make up the view at a given time, starting at least a minute earlier, and continues from
    /// there.
    pub(super) fn seek(&mut self, to_ms: u64, mut emit: impl FnMut(u64, Update)) -> io::Result<()> {
        self.index_until(to_ms)?;
        let index = &self.index;
        let passed = index
            .full_states
            .partition_point(|(at_ms, _)| *at_ms <= to_ms);
        let Some((from_ms, from)) = index.full_states.get(passed.saturating_sub(2)).copied() else {
            return Ok(());
        };

        let before = index.events.partition_point(|(at_ms, _)| *at_ms < from_ms);
        let earlier = index.events[before.saturating_sub(EARLIER)..before].to_vec();
        for (at_ms, place) in earlier {
            self.go_to(place)?;
            if let Some((_, update)) = self.next() {
                emit(at_ms, update);
            }
        }

        self.go_to(from)?;
        self.last = None;

        // A time before the recording is clamped to its start.
        let to_ms = to_ms.max(from_ms);
        loop {
            let place = self.position;
            match self.peek_ms()? {
                Some(at_ms) if at_ms <= to_ms => {}
                _ => return self.go_to(place),
            }
            let Some((at_ms, update)) = self.next() else {
                return Ok(());
            };
            emit(at_ms, update);
        }
    }

    fn go_to(&mut self, position: u64) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(position))?;
        self.position = position;
        Ok(())
    }

    fn read(&mut self) -> io::Result<Option<RecordedUpdate>> {
        self.line.clear();
        let length = self.file.read_until(b'\n', &mut self.line)?;
        let place = self.position;
        self.position += length as u64;
        if !self.line.ends_with(b"\n") {
            return Ok(None);
        }
        self.index.note(place, self.position, &self.line);
        Ok(serde_json::from_slice(&self.line).ok())
    }

    /// Returns the timestamp of the next line without consuming it.
    fn peek_ms(&mut self) -> io::Result<Option<u64>> {
        let mut head = Vec::new();
        let length = (&mut self.file).take(HEAD).read_until(b'\n', &mut head)?;
        self.file.seek_relative(-(length as i64))?;
        Ok(head_of(&head).map(|(at_ms, _)| at_ms))
    }

    /// Indexes the prefixes of lines not reached yet, up to the first line after the given time.
    fn index_until(&mut self, to_ms: u64) -> io::Result<()> {
        self.go_to(self.index.reached)?;
        while self.index.reached_ms <= to_ms {
            self.line.clear();
            let place = self.position;
            let mut length = (&mut self.file)
                .take(HEAD)
                .read_until(b'\n', &mut self.line)?;
            if !self.line.ends_with(b"\n") {
                length += self.file.skip_until(b'\n')?;
            }
            if length == 0 {
                return Ok(());
            }
            self.position += length as u64;
            self.index.note(place, self.position, &self.line);
        }

        Ok(())
    }
}

impl Index {
    fn note(&mut self, place: u64, end: u64, line: &[u8]) {
        if place < self.reached {
            return;
        }

        self.reached = end;
        let Some((at_ms, head)) = head_of(line) else {
            return;
        };

        self.reached_ms = self.reached_ms.max(at_ms);
        match head {
            Head::FullState => self.full_states.push((at_ms, place)),
            Head::Events if self.events.len() < MAX_INDEXED_EVENTS => {
                self.events.push((at_ms, place));
            }
            _ => {}
        }
    }
}

/// Classifies a line without parsing it: `Recorder` writes the fields in this order.
fn head_of(line: &[u8]) -> Option<(u64, Head)> {
    let rest = line.strip_prefix(br#"{"at_ms":"#)?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let at_ms = str::from_utf8(&rest[..digits]).ok()?.parse().ok()?;
    let rest = &rest[digits..];
    let head = if rest.starts_with(br#","news":{"polled""#) {
        Head::FullState
    } else if rest.starts_with(br#","news":{"happened""#) {
        Head::Events
    } else {
        Head::Other
    };
    Some((at_ms, head))
}

/// Sends updates at the requested speed until the control channel closes.
pub(super) fn play(
    mut player: Player,
    speed: f64,
    control: &Receiver<ReplayControl>,
    out: &Sender<Event>,
) {
    let mut speed = speed;
    let mut is_paused = false;
    let mut next = player.next();
    let mut now_ms = next.as_ref().map_or(0, |(at_ms, _)| *at_ms);
    let mut since = Instant::now();
    loop {
        let received = match &next {
            Some((at_ms, _)) if !is_paused => {
                let passed = Duration::from_millis(at_ms.saturating_sub(now_ms));
                let due = passed.div_f64(speed.max(0.01));
                control.recv_timeout(due.saturating_sub(since.elapsed()))
            }
            _ => control.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };

        let command = match received {
            Ok(command) => command,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let Some((at_ms, update)) = next.take() else {
                    continue;
                };
                (now_ms, since) = (at_ms, Instant::now());
                send_update(out, at_ms, update);
                next = player.next();
                if next.is_none() {
                    ended(out);
                }
                continue;
            }
        };

        let to_ms = match command {
            ReplayControl::Speed {
                speed: wanted,
                is_paused: is_wanted,
            } => {
                (speed, is_paused, since) = (wanted, is_wanted, Instant::now());
                continue;
            }
            ReplayControl::Step => {
                while let Some((at_ms, update)) = next.take() {
                    let is_poll = matches!(update, Update::Polled(_));
                    now_ms = at_ms;
                    send_update(out, at_ms, update);
                    next = player.next();
                    if is_poll {
                        break;
                    }
                }
                continue;
            }
            ReplayControl::Back => now_ms.saturating_sub(1),
            ReplayControl::By(ms) => now_ms.saturating_add_signed(ms),
            ReplayControl::End => u64::MAX,
        };

        _ = out.blocking_send(Event::Seeked);
        let emitted = player.seek(to_ms, |at_ms, update| {
            now_ms = at_ms;
            send_update(out, at_ms, update);
        });
        next = player.next();
        since = Instant::now();

        match emitted {
            Ok(()) if next.is_some() => {}
            Ok(()) => ended(out),
            Err(error) => {
                let line = format!("the recording cannot be read: {error}");
                _ = out.blocking_send(Event::Done(Err(line)));
            }
        }
    }
}

/// The view may have been closed; the next read of the control channel detects that.
fn send_update(out: &Sender<Event>, at_ms: u64, update: Update) {
    _ = out.blocking_send(Event::Tick(at_ms));
    _ = out.blocking_send(Event::Update(update));
}

fn ended(out: &Sender<Event>) {
    let end = "end of the recording".to_owned();
    _ = out.blocking_send(Event::Done(Ok(end)));
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const MINUTES: u64 = 24 * 60;
    /// A full state is much larger than the deltas of its minute, as in a large cluster.
    const PADDING: usize = 6_000;

    /// Writes one day: a full state each minute, a delta every ten seconds, and an event each hour.
    fn a_day(path: &Path) -> u64 {
        let mut file = io::BufWriter::new(File::create(path).unwrap());
        let padding = "x".repeat(PADDING);
        for minute in 0..MINUTES {
            let at = |second: u64| (minute * 60 + second) * 1_000;
            writeln!(
                file,
                r#"{{"at_ms":{0},"news":{{"polled":{{"at_ms":{0},"id":"{padding}"}}}}}}"#,
                at(0)
            )
            .unwrap();

            for second in [10, 20, 30, 40, 50] {
                writeln!(
                    file,
                    r#"{{"at_ms":{0},"is_difference":true,"news":{{"polled":{{"at_ms":[{0}]}}}}}}"#,
                    at(second)
                )
                .unwrap();
            }

            if minute % 60 == 0 {
                writeln!(
                    file,
                    r#"{{"at_ms":{0},"news":{{"happened":[{{"at_ms":{0},"kind":"NODE_REACHABLE"}}]}}}}"#,
                    at(55)
                )
                .unwrap();
            }
        }

        file.flush().unwrap();
        file.get_ref().metadata().unwrap().len()
    }

    fn seek(player: &mut Player, to_ms: u64) -> Vec<(u64, Update)> {
        let mut emitted = Vec::new();
        player
            .seek(to_ms, |at_ms, update| emitted.push((at_ms, update)))
            .unwrap();
        emitted
    }

    fn poll_times(emitted: &[(u64, Update)]) -> Vec<u64> {
        let poll_times = emitted.iter();
        let poll_times = poll_times.filter(|(_, update)| matches!(update, Update::Polled(_)));
        poll_times.map(|(at_ms, _)| at_ms / 1_000).collect()
    }

    #[test]
    fn seeking_through_a_day_uses_bounded_memory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("day.jsonl");
        let length = a_day(&path);
        let mut player = Player::open(&path).unwrap();
        // Only what is shown has been read so far.
        assert_eq!(player.next().unwrap().0, 0);
        assert!(player.index.reached < length / 1_000);
        let noon = 12 * 3_600;
        let emitted = seek(&mut player, (noon + 25) * 1_000);
        let expected =
            [-60, -50, -40, -30, -20, -10, 0, 10, 20].map(|by| noon.wrapping_add_signed(by));
        assert_eq!(poll_times(&emitted), expected);
        // The events of all earlier hours are included.
        assert_eq!(emitted.len() - expected.len(), 12);
        // The rest of the file was not scanned.
        assert!(player.index.reached < length * 51 / 100);
        assert_eq!(player.next().unwrap().0, (noon + 30) * 1_000);
        let emitted = seek(&mut player, (noon + 29) * 1_000);
        assert_eq!(poll_times(&emitted).last(), Some(&(noon + 20)));
        let early = seek(&mut player, 3_600_000);
        assert_eq!(poll_times(&early).last(), Some(&3_600));
        let end = seek(&mut player, u64::MAX);
        assert_eq!(poll_times(&end).last(), Some(&(MINUTES * 60 - 10)));
        assert_eq!(player.next(), None);
        assert_eq!(poll_times(&seek(&mut player, 0)), [0]);

        // Memory is bounded: one index entry per minute and per hour, and a reused line buffer.
        let index = &player.index;
        assert_eq!(index.full_states.len() as u64, MINUTES);
        assert_eq!(index.events.len() as u64, MINUTES / 60);
        assert_eq!(index.reached, length);
        assert!(player.line.capacity() < 4 * PADDING);
    }

    #[test]
    fn lines_are_classified_by_their_prefix() {
        let head = |line: &str| head_of(line.as_bytes());
        let whole = r#"{"at_ms":12,"news":{"polled":{"#;
        assert_eq!(head(whole), Some((12, Head::FullState)));
        let difference = r#"{"at_ms":12,"is_difference":true,"news":{"polled":{"#;
        assert_eq!(head(difference), Some((12, Head::Other)));
        let events = r#"{"at_ms":7,"news":{"happened":["#;
        assert_eq!(head(events), Some((7, Head::Events)));
        for other in ["", "{", r#"{"at_ms":"#, r#"{"at_ms":x"#, "\u{fffd}"] {
            assert_eq!(head(other), None);
        }
    }

    #[test]
    fn a_truncated_or_foreign_file_ends_the_replay() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("torn.jsonl");
        std::fs::write(
            &path,
            "{\"at_ms\":5,\"news\":{\"failed\":\"x\"}}\n{\"at_ms\":9,\"ne",
        )
        .unwrap();

        let mut player = Player::open(&path).unwrap();
        assert_eq!(player.next(), Some((5, Update::Failed("x".to_owned()))));
        assert_eq!(player.next(), None);
        assert_eq!(seek(&mut player, 7), []);

        std::fs::write(&path, b"\xff\xfe\n\n{}\n").unwrap();
        let mut player = Player::open(&path).unwrap();
        assert_eq!(seek(&mut player, u64::MAX), []);
        assert_eq!(player.next(), None);
    }
}
