//! The answer to "is the cluster well?": one word, its root cause, and what follows from it.

use chronik_admin::FindingCode;
use chronik_admin::v1::Reason;

use super::data::Data;
use super::state::State;
use crate::output::{Tone, bytes, duration_ms, plural};

pub(crate) struct Verdict {
    pub(crate) word: &'static str,
    pub(crate) tone: Tone,
    pub(crate) cause: String,
    pub(crate) effect: String,
    /// What to do; empty if nothing needs to be done.
    pub(crate) next: String,
}

pub(crate) fn assess(state: &State) -> Verdict {
    let data = state.data();
    let age = duration_ms(state.age_ms());
    let effect = match data.at_ms {
        0 => "Nothing is known about this cluster yet; still trying.".to_owned(),
        _ => format!("What is shown is {age} old; still trying."),
    };
    let (word, tone, cause) = match &state.failure {
        Some(why) => ("UNREACHABLE", Tone::Bad, format!("no node responds: {why}")),
        None if data.at_ms == 0 => (
            "CONNECTING",
            Tone::Accent,
            "waiting for the first response".to_owned(),
        ),
        None if state.is_stale() => ("STALE", Tone::Warn, format!("no response for {age}")),
        None => return assess_health(state, data),
    };

    let next = match tone {
        Tone::Bad => {
            "check that the nodes are running, and their addresses: chronikctl context show"
        }
        _ => "",
    };

    Verdict {
        word,
        tone,
        cause,
        effect,
        next: next.to_owned(),
    }
}

fn assess_health(state: &State, data: &Data) -> Verdict {
    let health = data.cluster.health.as_ref();
    // A node's problems come first, and explain those of the partitions.
    let Some((cause, effects)) = health.and_then(|health| health.reasons.split_first()) else {
        let (word, tone) = match state.frozen_for() {
            Some(_) => ("WAS HEALTHY", Tone::Dim),
            None => ("HEALTHY", Tone::Good),
        };
        let warning = health.and_then(|health| health.warnings.first());

        return Verdict {
            word,
            tone,
            cause: "every node is ready, and every partition is fully replicated".to_owned(),
            effect: warning.map_or_else(
                || describe_contents(state, data),
                |warning| format!("Warning: {}", warning.message),
            ),
            next: warning
                .map(|warning| warning.hint.clone())
                .unwrap_or_default(),
        };
    };

    let counts = data.cluster.partition_counts.unwrap_or_default();
    let is_tolerable = |reason: &Reason| {
        matches!(
            FindingCode::from_name(&reason.code),
            FindingCode::NodeUnreachable
                | FindingCode::NodeNotReady
                | FindingCode::UnderReplicated
                | FindingCode::Lagging
        )
    };

    let is_available = counts.offline + counts.under_min_isr == 0
        && is_tolerable(cause)
        && effects.iter().all(is_tolerable);
    // The partitions below their minimum ISR get a line of their own.
    let mut effect: Vec<String> = effects
        .iter()
        .filter(|reason| FindingCode::from_name(&reason.code) != FindingCode::UnderMinIsr)
        .map(|reason| reason.message.clone())
        .collect();
    match counts.under_min_isr {
        0 if is_available => effect.insert(0, "Every partition accepts writes".to_owned()),
        0 => {}
        count => effect.insert(
            0,
            format!(
                "Writes with acks=all fail on {}",
                plural(count, "partition")
            ),
        ),
    }

    let since = data
        .cluster
        .nodes
        .iter()
        .filter_map(|row| row.unreachable_ms)
        .max();

    Verdict {
        word: "UNHEALTHY",
        tone: if is_available { Tone::Warn } else { Tone::Bad },
        cause: match since {
            Some(ms) if cause.code == FindingCode::NodeUnreachable.name() => {
                format!("{} (for {})", cause.message, duration_ms(ms))
            }
            _ => cause.message.clone(),
        },
        effect: effect.join("; "),
        next: format!("{}; X explains, n goes there", cause.hint),
    }
}

fn describe_contents(state: &State, data: &Data) -> String {
    let topics = &data.topics.topics;
    let size = topics
        .iter()
        .filter_map(|topic| topic.usage)
        .map(|usage| usage.size_bytes);
    let mut parts = vec![
        plural(
            topics.iter().filter(|topic| !topic.internal).count() as u64,
            "topic",
        ),
        plural(state.observed().map.tiles().count() as u64, "partition"),
        format!("{} in all replicas", bytes(size.sum())),
    ];
    let groups = state.observed().groups.value.as_ref();
    parts.extend(groups.map(|lags| plural(lags.groups.len() as u64, "consumer group")));
    parts.join(", ")
}
