//! Metrics whose label values are known only at run time: topics, partitions and consumer groups.

use std::fmt::{self, Display, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::series::{Series, sample};

/// The labels of one series.
pub trait LabelSet {
    const NAMES: &'static [&'static str];

    /// The values, in the order of the names.
    fn values(&self) -> impl IntoIterator<Item = &dyn Display>;
}

/// A set of series that its owner replaces as a whole.
#[derive(Debug)]
pub struct Sampled<L, const IS_COUNTER: bool> {
    /// Locked only to swap or clone the pointer.
    series: Mutex<Arc<[(L, f64)]>>,
}

pub type SampledGauge<L> = Sampled<L, false>;
pub type SampledCounter<L> = Sampled<L, true>;

macro_rules! label_sets {
    ($($(#[doc = $help:literal])+ $Set:ident { $($name:ident: $type:ty),+ })+) => {$(
        $(#[doc = $help])+
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub struct $Set {
            $(pub $name: $type,)+
        }

        impl LabelSet for $Set {
            const NAMES: &'static [&'static str] = &[$(stringify!($name)),+];

            fn values(&self) -> impl IntoIterator<Item = &dyn Display> {
                [$(&self.$name as &dyn Display),+]
            }
        }
    )+};
}

label_sets! {
    /// A Kafka listener, or the peer or admin port.
    ListenerLabels { listener: Arc<str> }
    /// A topic.
    TopicLabels { topic: Arc<str> }
    /// A partition.
    PartitionLabels { topic: Arc<str>, partition: usize }
    /// A follower of a partition, by its node id.
    FollowerLabels { topic: Arc<str>, partition: usize, follower: u64 }
    /// A consumer group and one of its topics.
    GroupLabels { group: Arc<str>, topic: Arc<str> }
    /// A consumer group and the verdict on its lag.
    GroupStatusLabels { group: Arc<str>, status: &'static str }
}

impl<L, const IS_COUNTER: bool> Sampled<L, IS_COUNTER> {
    /// Replaces all series. No two may have the same labels.
    pub fn replace(&self, series: impl IntoIterator<Item = (L, f64)>) {
        let series = series.into_iter().collect();
        let _previous = std::mem::replace(&mut *self.lock(), series);
    }

    fn lock(&self) -> MutexGuard<'_, Arc<[(L, f64)]>> {
        self.series.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<L, const IS_COUNTER: bool> Default for Sampled<L, IS_COUNTER> {
    fn default() -> Self {
        Self {
            series: Mutex::new(Vec::new().into()),
        }
    }
}

impl<L: LabelSet, const IS_COUNTER: bool> Series for Sampled<L, IS_COUNTER> {
    fn kind(&self) -> &'static str {
        if IS_COUNTER { "counter" } else { "gauge" }
    }

    fn labels(&self) -> &'static [&'static str] {
        L::NAMES
    }

    fn is_untouched(&self) -> bool {
        self.lock().is_empty()
    }

    fn render(&self, name: &str, _labels: &str, text: &mut String) {
        let series = Arc::clone(&self.lock());
        let mut labels = String::new();
        for (set, number) in series.iter() {
            labels.clear();
            for (label, value) in L::NAMES.iter().zip(set.values()) {
                let comma = if labels.is_empty() { "" } else { "," };
                // Writing to a string cannot fail.
                let _ = write!(labels, "{comma}{label}=\"");
                let _ = write!(Escaper(&mut labels), "{value}");
                labels.push('"');
            }
            sample(text, name, &labels, number);
        }
    }
}

/// Escapes a label value as the text format requires: a client chooses the name of its group.
struct Escaper<'a>(&'a mut String);

impl fmt::Write for Escaper<'_> {
    fn write_str(&mut self, value: &str) -> fmt::Result {
        for character in value.chars() {
            match character {
                '\\' => self.0.push_str("\\\\"),
                '"' => self.0.push_str("\\\""),
                '\n' => self.0.push_str("\\n"),
                other => self.0.push(other),
            }
        }
        Ok(())
    }
}
