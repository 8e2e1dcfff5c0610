//! The one setting of this crate, which comes from the environment.

/// Whether the developer has asked for new samples to be added to the golden files.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that reads the environment"
)]
pub(crate) fn should_bless() -> bool {
    std::env::var_os("CHRONIK_BLESS").is_some_and(|value| value == "1")
}
