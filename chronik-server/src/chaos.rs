//! Fault injection for tests: a chosen bug, a clock offset and fail points. Only builds with the feature `chaos` include it.

/// The faults that a test wants injected.
#[derive(Clone, Debug, Default)]
pub struct FaultSettings {
    /// `CHRONIK_CHAOS_MUTANT`: the name of the bug to inject.
    #[cfg(feature = "chaos")]
    pub mutant: Option<String>,
    /// `CHRONIK_CLOCK_OFFSET_FILE`: a file with the clock offset in milliseconds, which may change at any time.
    #[cfg(feature = "chaos")]
    pub clock_offset_file: Option<std::path::PathBuf>,
    /// `CHRONIK_CHAOS_STAGE_FILE`: a file that may name a stage of a move to cold files. The thread that next reaches
    /// the stage renames the file to the extension `reached`, and waits until that file is removed.
    #[cfg(feature = "chaos")]
    pub stage_file: Option<std::path::PathBuf>,
    /// `CHRONIK_CHAOS_MAX_FEATURE_LEVEL` and `CHRONIK_CHAOS_SKIP_VERSION_GATE`.
    #[cfg(feature = "chaos")]
    pub features: chronik_fault::FeatureFaults,
    /// `CHRONIK_CHAOS_DELAY_REPAIRS`: damaged data of partitions is never repaired, and no backfill copies records from a
    /// peer, so that a test can observe a replica that lacks them.
    #[cfg(feature = "chaos")]
    pub delays_repairs: bool,
}

pub use hooks::install;
pub(crate) use hooks::{are_repairs_delayed, clock_offset_ms, stage_hook};

#[cfg(feature = "chaos")]
mod hooks {
    use std::path::{Path, PathBuf};
    use std::sync::OnceLock;
    use std::time::Duration;

    use chronik_fault::{Fault, UnknownFault};
    use chronik_wal::{Stage, StageHook};
    use tracing::warn;

    use super::FaultSettings;

    static CLOCK_OFFSET_FILE: OnceLock<PathBuf> = OnceLock::new();
    static STAGE_FILE: OnceLock<PathBuf> = OnceLock::new();
    static DELAYS_REPAIRS: OnceLock<bool> = OnceLock::new();

    /// Warns that this is a fault-injection build, and injects the requested faults.
    pub fn install(settings: &FaultSettings) -> Result<(), UnknownFault> {
        let fault: Option<Fault> = settings.mutant.as_deref().map(str::parse).transpose()?;
        if let Some(fault) = fault {
            chronik_fault::inject_in_process(fault);
        }
        if let Some(file) = &settings.clock_offset_file {
            CLOCK_OFFSET_FILE.get_or_init(|| file.clone());
        }
        if let Some(file) = &settings.stage_file {
            STAGE_FILE.get_or_init(|| file.clone());
        }

        DELAYS_REPAIRS.get_or_init(|| settings.delays_repairs);
        settings.features.install();
        warn!(
            planted = fault.map_or("nothing", Fault::name),
            "this build has fault injection enabled; do not use it in production"
        );
        Ok(())
    }

    pub(crate) fn are_repairs_delayed() -> bool {
        DELAYS_REPAIRS.get() == Some(&true)
    }

    /// Returns the current clock offset.
    pub(crate) fn clock_offset_ms() -> i64 {
        let text = CLOCK_OFFSET_FILE.get().map(std::fs::read_to_string);
        let text = text.and_then(Result::ok).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    pub(crate) fn stage_hook() -> StageHook {
        match STAGE_FILE.get() {
            Some(file) => StageHook::new(move |stage| pause_if_named(file, stage)),
            None => StageHook::default(),
        }
    }

    fn pause_if_named(file: &Path, stage: Stage) {
        let is_named = std::fs::read_to_string(file).is_ok_and(|name| name.trim() == stage.name());
        let reached = file.with_extension("reached");
        if is_named && std::fs::rename(file, &reached).is_ok() {
            warn!(stage = stage.name(), "pausing at a fail point");
            while reached.exists() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
}

#[cfg(not(feature = "chaos"))]
mod hooks {
    use chronik_fault::UnknownFault;

    use super::FaultSettings;

    /// This build does not support fault injection.
    pub fn install(_: &FaultSettings) -> Result<(), UnknownFault> {
        Ok(())
    }

    /// This build always repairs.
    pub(crate) fn are_repairs_delayed() -> bool {
        false
    }

    /// This build has no clock offset.
    pub(crate) fn clock_offset_ms() -> i64 {
        0
    }

    /// This build has no fail points.
    pub(crate) fn stage_hook() -> chronik_wal::StageHook {
        chronik_wal::StageHook::default()
    }
}
