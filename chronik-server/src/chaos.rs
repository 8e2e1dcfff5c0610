//! Fault injection for tests: a chosen bug and a clock offset. Only builds with the feature `chaos` include it.

/// The faults that a test wants injected.
#[derive(Clone, Debug, Default)]
pub struct Orders {
    /// `CHRONIK_CHAOS_MUTANT`: the name of the bug to inject.
    #[cfg(feature = "chaos")]
    pub mutant: Option<String>,
    /// `CHRONIK_CLOCK_OFFSET_FILE`: a file with the clock offset in milliseconds, which may change at any time.
    #[cfg(feature = "chaos")]
    pub clock_offset_file: Option<std::path::PathBuf>,
}

pub(crate) use hooks::clock_offset_ms;
pub use hooks::obey;

#[cfg(feature = "chaos")]
mod hooks {
    use std::path::PathBuf;
    use std::sync::OnceLock;

    use chronik_fault::{Fault, Planted, UnknownFault};
    use tracing::warn;

    use super::Orders;

    static CLOCK_OFFSET_FILE: OnceLock<PathBuf> = OnceLock::new();

    /// Warns that this is a fault-injection build, and injects the requested faults.
    pub fn obey(orders: &Orders) -> Result<Planted, UnknownFault> {
        let fault: Option<Fault> = orders.mutant.as_deref().map(str::parse).transpose()?;
        if let Some(file) = &orders.clock_offset_file {
            CLOCK_OFFSET_FILE.get_or_init(|| file.clone());
        }
        warn!(
            planted = fault.map_or("nothing", Fault::name),
            "this build can be broken on purpose: it is not meant for clients"
        );
        Ok(fault.map_or(Planted::NOTHING, Planted::new))
    }

    /// Returns the current clock offset.
    pub(crate) fn clock_offset_ms() -> i64 {
        let text = CLOCK_OFFSET_FILE.get().map(std::fs::read_to_string);
        let text = text.and_then(Result::ok).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }
}

#[cfg(not(feature = "chaos"))]
mod hooks {
    use chronik_fault::{Planted, UnknownFault};

    use super::Orders;

    /// This build does not support fault injection.
    pub fn obey(_: &Orders) -> Result<Planted, UnknownFault> {
        Ok(Planted::NOTHING)
    }

    /// This build has no clock offset.
    pub(crate) fn clock_offset_ms() -> i64 {
        0
    }
}
