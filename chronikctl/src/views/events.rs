//! The colours of cluster events.

use crate::output::Tone;

/// Returns the severity of an event.
pub(crate) fn tone(kind: &str) -> Tone {
    match kind {
        "LEADER_LOST" | "NODE_UNREACHABLE" => Tone::Bad,
        "ISR_SHRUNK" | "NODE_LEFT" | "TOPIC_DELETED" => Tone::Warn,
        "ISR_EXPANDED" | "NODE_REACHABLE" | "NODE_JOINED" | "REASSIGNMENT_COMPLETED" => Tone::Good,
        _ => Tone::Plain,
    }
}
