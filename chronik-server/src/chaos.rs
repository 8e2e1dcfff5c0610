//! Fault injection for tests: a chosen bug and a clock offset. Only builds with the feature `chaos` include it.

/// The faults that a test wants injected.
#[derive(Clone, Debug, Default)]
pub struct FaultSettings {
    /// `CHRONIK_CHAOS_MUTANT`: the name of the bug to inject.
    #[cfg(feature = "chaos")]
    pub mutant: Option<String>,
    /// `CHRONIK_CLOCK_OFFSET_FILE`: a file with the clock offset in milliseconds, which may change at any time.
    #[cfg(feature = "chaos")]
    pub clock_offset_file: Option<std::path::PathBuf>,
    /// `CHRONIK_CHAOS_MAX_FEATURE_LEVEL` and `CHRONIK_CHAOS_SKIP_VERSION_GATE`.
    #[cfg(feature = "chaos")]
    pub features: chronik_fault::FeatureFaults,
}

pub(crate) use hooks::clock_offset_ms;
pub use hooks::install;

#[cfg(feature = "chaos")]
mod hooks {
    use std::path::PathBuf;
    use std::sync::OnceLock;

    use chronik_fault::{Fault, Planted, UnknownFault};
    use tracing::warn;

    use super::FaultSettings;

    static CLOCK_OFFSET_FILE: OnceLock<PathBuf> = OnceLock::new();

    /// Warns that this is a fault-injection build, and injects the requested faults.
    pub fn install(settings: &FaultSettings) -> Result<Planted, UnknownFault> {
        let fault: Option<Fault> = settings.mutant.as_deref().map(str::parse).transpose()?;
        if let Some(file) = &settings.clock_offset_file {
            CLOCK_OFFSET_FILE.get_or_init(|| file.clone());
        }
        settings.features.install();
        warn!(
            planted = fault.map_or("nothing", Fault::name),
            "this build has fault injection enabled; do not use it in production"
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

    use super::FaultSettings;

    /// This build does not support fault injection.
    pub fn install(_: &FaultSettings) -> Result<Planted, UnknownFault> {
        Ok(Planted::NOTHING)
    }

    /// This build has no clock offset.
    pub(crate) fn clock_offset_ms() -> i64 {
        0
    }
}
