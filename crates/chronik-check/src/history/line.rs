//! Converts between a JSON line and an event; the only place that knows the field names.

use super::event::{
    Action, Attempt, AttemptResult, Commit, CommitEnd, Event, FetchCommittedEnd, FinalRead,
    Invariant, Isolation, LeaderView, ListOffsetsEnd, LogDigest, Name, Outcome, Poll, PollMode,
    RaftStatus, RunInfo, SendEnd, SendInvoke, Transaction, Transform, Value, Wire,
};
use super::fields::{Pairs, RecordLine, Text};
use super::{FORMAT, MAX_RUN_RECORDS, fast};
use crate::contract::Contract;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// Why a line is not an event.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error("not a history line: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the field `{field}` is missing")]
    Missing { field: &'static str },
    #[error("the field `{field}` is out of range")]
    OutOfRange { field: &'static str },
    #[error("format {found}; this program reads format {FORMAT}")]
    Format { found: u32 },
}

/// Reads one line; `name` turns text into a shared name.
pub(super) fn parse(bytes: &[u8], name: &mut dyn FnMut(&str) -> Name) -> Result<Event, LineError> {
    match fast::parse(bytes, name) {
        Some(event) => Ok(event),
        None => parse_general(bytes, name),
    }
}

/// Reads one line of any kind, with its fields in any order.
pub(super) fn parse_general(
    bytes: &[u8],
    name: &mut dyn FnMut(&str) -> Name,
) -> Result<Event, LineError> {
    let line: JsonLine<'_> = serde_json::from_slice(bytes)?;
    let time_ns = line.t;
    let proc = line.proc;
    let action = line.into_action(name)?;
    Ok(Event {
        time_ns,
        proc,
        action,
    })
}

/// Appends one line without its newline.
pub(super) fn render(event: &Event, out: &mut Vec<u8>) {
    let line = JsonLine::of(event);
    serde_json::to_writer(out, &line)
        .expect("a history line has only string keys and a Vec does not fail");
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Inv,
    Ok,
    Fail,
    Info,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Run,
    Send,
    Poll,
    Assign,
    Subscribe,
    Seek,
    Assigned,
    Revoked,
    Commit,
    FetchCommitted,
    ListOffsets,
    Txn,
    Transform,
    Fenced,
    LastStable,
    CompactedState,
    Metadata,
    RaftStatus,
    LogDigest,
    ProcStart,
    ProcExit,
    FaultStart,
    FaultStop,
    Final,
    Invariant,
    #[serde(other)]
    Note,
}

/// Every field of every kind of line; absent ones are not written.
#[derive(Serialize, Deserialize)]
struct JsonLine<'a> {
    t: u64,
    #[serde(default)]
    proc: u32,
    ty: Kind,
    f: Operation,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    op: Option<u64>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    p: Option<Text<'a>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    v: Option<(u32, u32, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    w: Option<(i64, i16, i32)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    n: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    acks: Option<i16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tx: Option<u64>,
    /// Signed, because Kafka uses -1 for an unknown offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    off: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    le: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<u32>,
    #[serde(borrow, default, skip_serializing_if = "Vec::is_empty")]
    att: Vec<AttemptLine<'a>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mode: Option<PollMode>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    g: Option<Text<'a>>,
    #[serde(default, rename = "gen", skip_serializing_if = "Option::is_none")]
    generation: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    iso: Option<Isolation>,
    #[serde(borrow, default, skip_serializing_if = "Pairs::is_empty")]
    recs: Pairs<'a, Vec<RecordLine>>,
    #[serde(borrow, default, skip_serializing_if = "Pairs::is_empty")]
    hw: Pairs<'a, u64>,
    #[serde(borrow, default, skip_serializing_if = "Pairs::is_empty")]
    at: Pairs<'a, Option<u64>>,
    #[serde(borrow, default, skip_serializing_if = "Vec::is_empty")]
    parts: Vec<Text<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Pairs::is_empty")]
    offs: Pairs<'a, Option<u64>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commit: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    abort: Option<bool>,
    #[serde(borrow, default, skip_serializing_if = "Pairs::is_empty")]
    groups: Pairs<'a, (u64, u32)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    h: Vec<(u64, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    start: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    end: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reached: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    keys: Vec<(u64, u64)>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    kind: Option<Text<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    text: Option<Text<'a>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expected: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    format: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    run: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    contract: Option<Contract>,
}

#[derive(Serialize, Deserialize)]
struct AttemptLine<'a> {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<u32>,
    #[serde(borrow)]
    r: Text<'a>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    w: Option<(i64, i16, i32)>,
}

impl<'a> JsonLine<'a> {
    fn into_action(self, name: &mut dyn FnMut(&str) -> Name) -> Result<Action, LineError> {
        match (self.f, self.ty) {
            (Operation::Send, Kind::Inv) => self.send_invoke(name),
            (Operation::Send, _) => self.send_end(name),
            (Operation::Poll, Kind::Inv) => Ok(Action::PollInvoke {
                op: self.require_op()?,
            }),
            (Operation::Poll, Kind::Ok) => self.poll(name),
            (Operation::Poll, _) => Ok(Action::PollFailed {
                op: self.require_op()?,
            }),
            (Operation::Assign, Kind::Ok) => Ok(Action::Assign(self.at.named(name))),
            (Operation::Seek, Kind::Ok) => Ok(Action::Seek(self.at.named(name))),
            (Operation::Assigned, _) => Ok(Action::Assigned {
                group: require(self.g.as_ref(), "g").map(|group| name(&group.0))?,
                generation: require(self.generation, "gen")?,
                positions: self.at.named(name),
            }),
            (Operation::Revoked, _) => Ok(Action::Revoked {
                group: require(self.g.as_ref(), "g").map(|group| name(&group.0))?,
                generation: require(self.generation, "gen")?,
                partitions: self.parts.iter().map(|part| name(&part.0)).collect(),
            }),
            (Operation::Commit, Kind::Inv) => self.commit_invoke(name),
            (Operation::Commit, _) => Ok(Action::CommitEnd(CommitEnd {
                op: self.require_op()?,
                outcome: self.outcome(),
            })),
            (Operation::FetchCommitted, Kind::Inv) => Ok(Action::FetchCommittedInvoke {
                op: self.require_op()?,
                group: require(self.g.as_ref(), "g").map(|group| name(&group.0))?,
            }),
            (Operation::FetchCommitted, _) => Ok(Action::FetchCommittedEnd(FetchCommittedEnd {
                op: self.require_op()?,
                offsets: self.offs.named(name),
            })),
            (Operation::ListOffsets, Kind::Inv) => Ok(Action::ListOffsetsInvoke {
                op: self.require_op()?,
            }),
            (Operation::ListOffsets, _) => Ok(Action::ListOffsetsEnd(ListOffsetsEnd {
                op: self.require_op()?,
                latest: self.offs.present(name),
            })),
            (Operation::Txn, Kind::Inv) => Ok(Action::TransactionInvoke(Transaction {
                op: self.require_op()?,
                transaction: require(self.tx, "tx")?,
                commit: !self.abort.unwrap_or(false),
            })),
            (Operation::Txn, _) => Ok(Action::TransactionEnd {
                op: self.require_op()?,
                outcome: self.outcome(),
            }),
            (Operation::Transform, _) => Ok(Action::Transform(Transform {
                transaction: require(self.tx, "tx")?,
                input: require(self.p.as_ref(), "p").map(|part| name(&part.0))?,
                start: require(self.start, "start")?,
                end: require(self.end, "end")?,
                key: require(self.key, "key")?,
            })),
            (Operation::Fenced, _) => Ok(Action::Fenced {
                transaction: require(self.tx, "tx")?,
            }),
            (Operation::LastStable, Kind::Ok) => Ok(Action::LastStable {
                partition: require(self.p.as_ref(), "p").map(|part| name(&part.0))?,
                offset: require(self.reached, "reached")?,
                end: require(self.end, "end")?,
            }),
            (Operation::CompactedState, Kind::Ok) => Ok(Action::CompactedState(self.keys)),
            (Operation::RaftStatus, Kind::Ok) => self.raft_status(name),
            (Operation::LogDigest, Kind::Ok) => Ok(Action::LogDigest(LogDigest {
                node: require(self.node, "node")?,
                partition: require(self.p.as_ref(), "p").map(|part| name(&part.0))?,
                commit: require(self.commit, "commit")?,
                digests: self.h,
            })),
            (Operation::Final, Kind::Ok) => Ok(Action::Final(FinalRead {
                partition: require(self.p.as_ref(), "p").map(|part| name(&part.0))?,
                start: require(self.start, "start")?,
                end: require(self.end, "end")?,
                reached: require(self.reached, "reached")?,
            })),
            (Operation::Invariant, _) => Ok(Action::Invariant(Invariant {
                node: self.node,
                kind: require(self.kind, "kind")?.0.into_owned(),
                text: self
                    .text
                    .map(|text| text.0.into_owned())
                    .unwrap_or_default(),
            })),
            (Operation::ProcExit, _) => Ok(Action::ProcExit {
                node: self.node,
                expected: self.expected.unwrap_or(true),
            }),
            (Operation::Run, _) => self.run_info(),
            _ => Ok(Action::Note),
        }
    }

    fn require_op(&self) -> Result<u64, LineError> {
        require(self.op, "op")
    }

    fn outcome(&self) -> Outcome {
        match self.ty {
            Kind::Ok => Outcome::Ok,
            Kind::Fail => Outcome::Fail,
            Kind::Inv | Kind::Info => Outcome::Info,
        }
    }

    fn send_invoke(self, name: &mut dyn FnMut(&str) -> Name) -> Result<Action, LineError> {
        let (producer, incarnation, seq) = require(self.v, "v")?;
        let count = self.n.unwrap_or(1);
        if count == 0 || count > MAX_RUN_RECORDS || seq.checked_add(u64::from(count)).is_none() {
            return Err(LineError::OutOfRange { field: "n" });
        }

        Ok(Action::SendInvoke(SendInvoke {
            op: self.require_op()?,
            partition: require(self.p.as_ref(), "p").map(|part| name(&part.0))?,
            value: Value {
                producer,
                incarnation,
                seq,
            },
            wire: self.w.map(wire),
            count,
            acks: self.acks.unwrap_or(-1),
            transaction: self.tx,
        }))
    }

    fn send_end(self, name: &mut dyn FnMut(&str) -> Name) -> Result<Action, LineError> {
        let attempts = self.att.iter().map(|attempt| Attempt {
            node: attempt.node,
            result: AttemptResult::from_name(&attempt.r.0),
            wire: attempt.w.map(wire),
        });
        let offset = match self.off {
            None | Some(-1) => None,
            // The end offset of the batch must be representable too.
            Some(offset) if offset >= 0 && offset <= i64::MAX - i64::from(MAX_RUN_RECORDS) => {
                Some(offset as u64)
            }
            Some(_) => return Err(LineError::OutOfRange { field: "off" }),
        };

        Ok(Action::SendEnd(SendEnd {
            op: self.require_op()?,
            outcome: self.outcome(),
            partition: self.p.as_ref().map(|part| name(&part.0)),
            offset,
            leader_epoch: self.le,
            node: self.node,
            attempts: attempts.collect(),
        }))
    }

    fn poll(self, name: &mut dyn FnMut(&str) -> Name) -> Result<Action, LineError> {
        let records = self.recs.0.into_iter().map(|(part, records)| {
            let records = records.into_iter().map(|record| record.0).collect();
            (name(&part.0), records)
        });
        Ok(Action::Poll(Poll {
            op: require(self.op, "op")?,
            mode: require(self.mode, "mode")?,
            records: records.collect(),
            group: self.g.as_ref().map(|group| name(&group.0)),
            generation: self.generation,
            isolation: self.iso.unwrap_or_default(),
            transaction: self.tx,
            high_watermarks: self.hw.named(name),
        }))
    }

    fn commit_invoke(self, name: &mut dyn FnMut(&str) -> Name) -> Result<Action, LineError> {
        Ok(Action::CommitInvoke(Commit {
            op: self.require_op()?,
            group: require(self.g.as_ref(), "g").map(|group| name(&group.0))?,
            generation: require(self.generation, "gen")?,
            offsets: self.offs.present(name),
        }))
    }

    fn raft_status(self, name: &mut dyn FnMut(&str) -> Name) -> Result<Action, LineError> {
        let node = require(self.node, "node")?;
        let views = self.groups.0.into_iter();
        let groups =
            views.map(|(group, (term, leader))| (name(&group.0), LeaderView { term, leader }));
        Ok(Action::RaftStatus(RaftStatus {
            node,
            groups: groups.collect(),
        }))
    }

    fn run_info(self) -> Result<Action, LineError> {
        let format = require(self.format, "format")?;
        if format != FORMAT {
            return Err(LineError::Format { found: format });
        }
        Ok(Action::Run(RunInfo {
            format,
            run: self.run.unwrap_or(0),
            contract: require(self.contract, "contract")?,
        }))
    }

    fn empty(event: &Event, f: Operation, ty: Kind) -> JsonLine<'a> {
        JsonLine {
            t: event.time_ns,
            proc: event.proc,
            ty,
            f,
            op: None,
            p: None,
            v: None,
            w: None,
            n: None,
            acks: None,
            tx: None,
            off: None,
            le: None,
            node: None,
            att: Vec::new(),
            mode: None,
            g: None,
            generation: None,
            iso: None,
            recs: Pairs::default(),
            hw: Pairs::default(),
            at: Pairs::default(),
            parts: Vec::new(),
            offs: Pairs::default(),
            commit: None,
            abort: None,
            groups: Pairs::default(),
            h: Vec::new(),
            start: None,
            end: None,
            reached: None,
            key: None,
            keys: Vec::new(),
            kind: None,
            text: None,
            expected: None,
            format: None,
            run: None,
            contract: None,
        }
    }

    fn of(event: &'a Event) -> JsonLine<'a> {
        let line = |f, ty| JsonLine::empty(event, f, ty);
        match &event.action {
            Action::Run(run) => JsonLine {
                format: Some(run.format),
                run: Some(run.run),
                contract: Some(run.contract),
                ..line(Operation::Run, Kind::Ok)
            },
            Action::SendInvoke(send) => JsonLine {
                op: Some(send.op),
                p: Some(Text::of(&send.partition)),
                v: Some((send.value.producer, send.value.incarnation, send.value.seq)),
                w: send.wire.map(wire_line),
                n: Some(send.count),
                acks: Some(send.acks),
                tx: send.transaction,
                ..line(Operation::Send, Kind::Inv)
            },
            Action::SendEnd(end) => {
                JsonLine::send_end_line(line(Operation::Send, kind(end.outcome)), end)
            }
            Action::PollInvoke { op } => JsonLine {
                op: Some(*op),
                ..line(Operation::Poll, Kind::Inv)
            },
            Action::PollFailed { op } => JsonLine {
                op: Some(*op),
                ..line(Operation::Poll, Kind::Info)
            },
            Action::Poll(poll) => JsonLine::poll_line(line(Operation::Poll, Kind::Ok), poll),
            Action::Assign(positions) => JsonLine {
                at: Pairs::of(positions),
                ..line(Operation::Assign, Kind::Ok)
            },
            Action::Seek(positions) => JsonLine {
                at: Pairs::of(positions),
                ..line(Operation::Seek, Kind::Ok)
            },
            Action::Assigned {
                group,
                generation,
                positions,
            } => JsonLine {
                g: Some(Text::of(group)),
                generation: Some(*generation),
                at: Pairs::of(positions),
                ..line(Operation::Assigned, Kind::Ok)
            },
            Action::Revoked {
                group,
                generation,
                partitions,
            } => JsonLine {
                g: Some(Text::of(group)),
                generation: Some(*generation),
                parts: partitions.iter().map(Text::of).collect(),
                ..line(Operation::Revoked, Kind::Ok)
            },
            other => JsonLine::of_rest(event, other),
        }
    }

    fn of_rest(event: &'a Event, action: &'a Action) -> JsonLine<'a> {
        let line = |f, ty| JsonLine::empty(event, f, ty);
        match action {
            Action::CommitInvoke(commit) => JsonLine {
                op: Some(commit.op),
                g: Some(Text::of(&commit.group)),
                generation: Some(commit.generation),
                offs: Pairs::of_present(&commit.offsets),
                ..line(Operation::Commit, Kind::Inv)
            },
            Action::CommitEnd(end) => JsonLine {
                op: Some(end.op),
                ..line(Operation::Commit, kind(end.outcome))
            },
            Action::FetchCommittedInvoke { op, group } => JsonLine {
                op: Some(*op),
                g: Some(Text::of(group)),
                ..line(Operation::FetchCommitted, Kind::Inv)
            },
            Action::FetchCommittedEnd(end) => JsonLine {
                op: Some(end.op),
                offs: Pairs::of(&end.offsets),
                ..line(Operation::FetchCommitted, Kind::Ok)
            },
            Action::ListOffsetsInvoke { op } => JsonLine {
                op: Some(*op),
                ..line(Operation::ListOffsets, Kind::Inv)
            },
            Action::ListOffsetsEnd(end) => JsonLine {
                op: Some(end.op),
                offs: Pairs::of_present(&end.latest),
                ..line(Operation::ListOffsets, Kind::Ok)
            },
            Action::TransactionInvoke(transaction) => JsonLine {
                op: Some(transaction.op),
                tx: Some(transaction.transaction),
                abort: Some(!transaction.commit),
                ..line(Operation::Txn, Kind::Inv)
            },
            Action::TransactionEnd { op, outcome } => JsonLine {
                op: Some(*op),
                ..line(Operation::Txn, kind(*outcome))
            },
            Action::Transform(transform) => JsonLine {
                tx: Some(transform.transaction),
                p: Some(Text::of(&transform.input)),
                start: Some(transform.start),
                end: Some(transform.end),
                key: Some(transform.key),
                ..line(Operation::Transform, Kind::Info)
            },
            Action::Fenced { transaction } => JsonLine {
                tx: Some(*transaction),
                ..line(Operation::Fenced, Kind::Info)
            },
            Action::LastStable {
                partition,
                offset,
                end,
            } => JsonLine {
                p: Some(Text::of(partition)),
                reached: Some(*offset),
                end: Some(*end),
                ..line(Operation::LastStable, Kind::Ok)
            },
            Action::CompactedState(keys) => JsonLine {
                keys: keys.clone(),
                ..line(Operation::CompactedState, Kind::Ok)
            },
            Action::RaftStatus(status) => JsonLine {
                node: Some(status.node),
                groups: Pairs::of_mapped(&status.groups, |view| (view.term, view.leader)),
                ..line(Operation::RaftStatus, Kind::Ok)
            },
            Action::LogDigest(digest) => JsonLine {
                node: Some(digest.node),
                p: Some(Text::of(&digest.partition)),
                commit: Some(digest.commit),
                h: digest.digests.clone(),
                ..line(Operation::LogDigest, Kind::Ok)
            },
            Action::Final(read) => JsonLine {
                p: Some(Text::of(&read.partition)),
                start: Some(read.start),
                end: Some(read.end),
                reached: Some(read.reached),
                ..line(Operation::Final, Kind::Ok)
            },
            Action::Invariant(invariant) => JsonLine {
                node: invariant.node,
                kind: Some(Text(Cow::Borrowed(&invariant.kind))),
                text: Some(Text(Cow::Borrowed(&invariant.text))),
                ..line(Operation::Invariant, Kind::Info)
            },
            Action::ProcExit { node, expected } => JsonLine {
                node: *node,
                expected: Some(*expected),
                ..line(Operation::ProcExit, Kind::Info)
            },
            _ => line(Operation::Note, Kind::Info),
        }
    }

    fn send_end_line(line: JsonLine<'a>, end: &'a SendEnd) -> JsonLine<'a> {
        let attempts = end.attempts.iter().map(|attempt| AttemptLine {
            node: attempt.node,
            r: Text(Cow::Borrowed(attempt.result.name())),
            w: attempt.wire.map(wire_line),
        });
        JsonLine {
            op: Some(end.op),
            p: end.partition.as_ref().map(Text::of),
            off: end.offset.map(|offset| offset as i64),
            le: end.leader_epoch,
            node: end.node,
            att: attempts.collect(),
            ..line
        }
    }

    fn poll_line(line: JsonLine<'a>, poll: &'a Poll) -> JsonLine<'a> {
        JsonLine {
            op: Some(poll.op),
            mode: Some(poll.mode),
            g: poll.group.as_ref().map(Text::of),
            generation: poll.generation,
            iso: (poll.isolation != Isolation::default()).then_some(poll.isolation),
            tx: poll.transaction,
            recs: Pairs::of_mapped(&poll.records, |records| {
                records.iter().map(|record| RecordLine(*record)).collect()
            }),
            hw: Pairs::of_mapped(&poll.high_watermarks, |offset| *offset),
            ..line
        }
    }
}

fn require<T>(field: Option<T>, name: &'static str) -> Result<T, LineError> {
    field.ok_or(LineError::Missing { field: name })
}

fn kind(outcome: Outcome) -> Kind {
    match outcome {
        Outcome::Ok => Kind::Ok,
        Outcome::Fail => Kind::Fail,
        Outcome::Info => Kind::Info,
    }
}

fn wire((producer_id, epoch, base_sequence): (i64, i16, i32)) -> Wire {
    Wire {
        producer_id,
        epoch,
        base_sequence,
    }
}

fn wire_line(wire: Wire) -> (i64, i16, i32) {
    (wire.producer_id, wire.epoch, wire.base_sequence)
}
