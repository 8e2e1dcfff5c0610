//! The traffic of connections that have just closed. A client that connects for each record has no other trace.

use std::collections::BTreeMap;

use super::history::{History, WINDOW_MS};
use super::{Label, Sample};

pub(super) const MAX_ROWS: usize = 1024;
/// The last rows are for a principal and a host alone. An application that creates a producer for each record also
/// has a new client id each time, and must still be found.
const MAX_ROWS_WITH_CLIENT_ID: usize = 768;

#[derive(Default)]
pub(super) struct ClosedConnections {
    rows: BTreeMap<Label, History>,
    /// The number of the window in which idle rows were last removed.
    expired_in: u64,
}

impl ClosedConnections {
    pub(super) fn add(&mut self, mut label: Label, history: History, now_ms: u64) {
        if history.is_idle() {
            return;
        }
        if self.expired_in != now_ms / WINDOW_MS {
            self.expire(now_ms);
        }

        if self.rows.len() >= MAX_ROWS_WITH_CLIENT_ID && !self.rows.contains_key(&label) {
            label.client_id = None;
            label.software = None;
        }
        if self.rows.len() >= MAX_ROWS - 1 && !self.rows.contains_key(&label) {
            label = Label::default();
        }
        self.rows.entry(label).or_default().absorb(history);
    }

    pub(super) fn sample_all(&mut self, now_ms: u64) -> Vec<Sample> {
        self.expire(now_ms);
        let samples = self.rows.iter().map(|(label, history)| Sample {
            label: label.clone(),
            is_open: false,
            summary: history.summarize(),
        });
        samples.collect()
    }

    fn expire(&mut self, now_ms: u64) {
        self.expired_in = now_ms / WINDOW_MS;
        self.rows.retain(|_, history| {
            history.advance(now_ms);
            !history.is_idle()
        });
    }
}
