//! The usage of a shared pool. Its owner sets it here, and both `/metrics` and `health` read it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use chronik_core::pool::PoolUsage;

use super::series::{Series, sample};

/// Rendered as the used fraction of the pool. The largest tenant is not a label, because clients choose their names.
#[derive(Debug, Default)]
pub struct PoolGauge(Mutex<PoolUsage>);

impl PoolGauge {
    pub fn set(&self, usage: PoolUsage) {
        *self.lock() = usage;
    }

    /// For a pool that exists once per partition of a coordinator.
    pub fn set_fullest(&self, usages: impl Iterator<Item = PoolUsage>) {
        self.set(usages.max_by_key(|usage| usage.used).unwrap_or_default());
    }

    pub fn get(&self) -> PoolUsage {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, PoolUsage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Series for PoolGauge {
    fn kind(&self) -> &'static str {
        "gauge"
    }

    fn is_untouched(&self) -> bool {
        self.lock().capacity == 0
    }

    #[expect(clippy::cast_precision_loss, reason = "a ratio needs few digits")]
    fn render(&self, name: &str, labels: &str, text: &mut String) {
        let usage = self.get();
        let ratio = usage.used as f64 / usage.capacity.max(1) as f64;
        sample(text, name, labels, ratio);
    }
}
