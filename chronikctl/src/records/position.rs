//! A position in a partition: its start or end, an offset, or a timestamp.

use std::collections::BTreeMap;

use chronik_admin::Code;

use crate::cluster::kafka::lookup::{
    EARLIEST, LATEST, Offsets, find, replica_offsets, require_offsets,
};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::{args, clock};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogPosition {
    Start,
    End,
    Offset(i64),
    /// The first record at or after this timestamp, in milliseconds since 1970.
    Time(i64),
}

/// A partition's start and end offsets, and the resolved offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResolvedOffset {
    pub(crate) start: i64,
    pub(crate) end: i64,
    pub(crate) at: i64,
}

impl LogPosition {
    /// `start`, `end`, an offset, an age such as `10m`, `@MS`, or a time such as `2026-11-21T18:55:40Z`.
    pub(crate) fn parse(text: &str) -> Result<LogPosition, String> {
        let expected = || {
            format!(
                "{text:?} is not a position; use start, end, an offset, an age such as 10m, a time such as 2026-11-21T18:55:40Z or 2026-11-21T19:55:40+01:00, or @EPOCH_MS"
            )
        };
        if let Some(ms) = text.strip_prefix('@') {
            // In ListOffsets, negative timestamps are codes: -1 would mean the end of the log.
            return match args::integer(ms) {
                Some(ms) if ms >= 0 => Ok(LogPosition::Time(ms)),
                _ => Err(expected()),
            };
        }

        match (text, args::integer::<i64>(text)) {
            ("start", _) => Ok(LogPosition::Start),
            ("end", _) => Ok(LogPosition::End),
            (_, Some(offset)) if offset >= 0 => Ok(LogPosition::Offset(offset)),
            _ => {
                let age = args::duration(text).ok();
                let ms =
                    age.map(|age| u128::from(clock::wall_ms()).saturating_sub(age.as_millis()));
                let ms = ms.or_else(|| clock::parse_rfc3339(text).map(u128::from));
                let ms = ms.and_then(|ms| i64::try_from(ms).ok());
                ms.map(LogPosition::Time).ok_or_else(expected)
            }
        }
    }

    /// Resolves the offset in one or all partitions of a topic, clamped to the bounds of the log.
    pub(crate) async fn find(
        self,
        kafka: &mut Kafka,
        topic: &str,
        partition: Option<i32>,
    ) -> Result<BTreeMap<i32, ResolvedOffset>, Failure> {
        let found = find(kafka, topic).await?;
        let known = found.partitions.iter().map(|known| known.partition_index);
        let wanted: Vec<i32> = known
            .filter(|known| partition.is_none_or(|wanted| wanted == *known))
            .collect();
        if let (Some(partition), true) = (partition, wanted.is_empty()) {
            let count = found.partitions.len();
            let message =
                format!("{topic} has no partition {partition}: its partition count is {count}");
            return Err(Failure::new(Code::NotFound, message)
                .hint(format!("chronikctl topic describe {topic}")));
        }

        let start = require_offsets(kafka, topic, &wanted, EARLIEST).await?;
        let end = require_offsets(kafka, topic, &wanted, LATEST).await?;
        self.resolve(kafka, topic, &start, &end).await
    }

    /// Resolves the offset in partitions whose start and end offsets are known.
    pub(crate) async fn resolve(
        self,
        kafka: &mut Kafka,
        topic: &str,
        start: &Offsets,
        end: &Offsets,
    ) -> Result<BTreeMap<i32, ResolvedOffset>, Failure> {
        self.resolve_on(kafka, None, topic, start, end).await
    }

    /// Like [`LogPosition::resolve`]. If a node is given, its replicas are asked instead of the leaders.
    pub(crate) async fn resolve_on(
        self,
        kafka: &mut Kafka,
        node: Option<i32>,
        topic: &str,
        start: &Offsets,
        end: &Offsets,
    ) -> Result<BTreeMap<i32, ResolvedOffset>, Failure> {
        let wanted: Vec<i32> = start.keys().copied().collect();
        let at = match (self, node) {
            (LogPosition::Time(ms), Some(node)) => {
                replica_offsets(kafka, node, topic, &wanted, ms).await?
            }
            (LogPosition::Time(ms), None) => require_offsets(kafka, topic, &wanted, ms).await?,
            _ => Offsets::new(),
        };
        let place = |partition| {
            let at = at.get(&partition).copied();
            let found = self.clamp_to(start[&partition], end[&partition], at);
            (partition, found)
        };
        Ok(wanted.into_iter().map(place).collect())
    }

    fn clamp_to(self, start: i64, end: i64, at: Option<i64>) -> ResolvedOffset {
        let at = match self {
            LogPosition::Start => start,
            LogPosition::End => end,
            LogPosition::Offset(offset) => offset.min(end).max(start),
            // No record at or after that timestamp: use the end offset.
            LogPosition::Time(_) => at.filter(|at| *at >= 0).unwrap_or(end),
        };
        ResolvedOffset { start, end, at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_parsed_and_clamped_to_the_log() {
        assert_eq!(LogPosition::parse("start"), Ok(LogPosition::Start));
        assert_eq!(LogPosition::parse("17"), Ok(LogPosition::Offset(17)));
        assert_eq!(LogPosition::parse("@5"), Ok(LogPosition::Time(5)));
        let time = LogPosition::Time(951_782_400_000);
        assert_eq!(LogPosition::parse("2000-02-29T00:00:00Z"), Ok(time));

        for text in [
            "",
            "-1",
            "+1",
            "@+5",
            "+10m",
            "soon",
            "@",
            "2026-13-01T00:00:00Z",
        ] {
            assert!(LogPosition::parse(text).is_err(), "{text}");
        }
        let at = |place: LogPosition, at| place.clamp_to(40, 100, at).at;
        assert_eq!(at(LogPosition::Offset(7), None), 40);
        assert_eq!(at(LogPosition::Offset(900), None), 100);
        assert_eq!(at(time, Some(60)), 60);
        assert_eq!(at(time, Some(-1)), 100);
    }

    #[test]
    fn an_age_counts_back_from_now() {
        let before = clock::wall_ms();
        let Ok(LogPosition::Time(ms)) = LogPosition::parse("10m") else {
            panic!("10m is a time");
        };
        assert!((before..=clock::wall_ms()).contains(&(ms.unsigned_abs() + 600_000)));
        assert_eq!(LogPosition::parse("900y"), Ok(LogPosition::Time(0)));
    }

    #[test]
    fn a_time_before_1970_is_refused() {
        assert_eq!(LogPosition::parse("@0"), Ok(LogPosition::Time(0)));
        assert!(LogPosition::parse("@-1").is_err());
    }

    proptest::proptest! {
        #[test]
        fn no_position_panics(text in "[-@0-9a-zTZ:. ]{0,24}") {
            _ = LogPosition::parse(&text);
        }
    }
}
