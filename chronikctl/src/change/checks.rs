//! The result of a safety check, and the decision whether the failed checks of a plan block it.

use chronik_admin::{CheckCode, Code};
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::Consent;
use crate::exit::Failure;

/// An error names at most this many failed checks.
const MAX_LISTED: usize = 10;

/// A precondition and its result.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Check {
    #[serde(rename = "name")]
    #[schemars(with = "String")]
    pub(crate) code: CheckCode,
    pub(crate) passed: bool,
    pub(crate) message: String,
}

impl Check {
    pub(crate) fn new(code: CheckCode, passed: bool, message: impl Into<String>) -> Check {
        Check {
            code,
            passed,
            message: message.into(),
        }
    }

    /// Whether the check has failed, and the operator has not given the flag that overrides it.
    pub(super) fn blocks(&self, consent: &Consent) -> bool {
        !self.passed && !consent.overrides(self.code)
    }
}

/// Fails if a check blocks the change. One flag overrides many checks, so the error that suggests it names them all.
pub(super) fn enforce(checks: &[Check], consent: &Consent) -> Result<(), Failure> {
    let blocking: Vec<&Check> = checks
        .iter()
        .filter(|check| check.blocks(consent))
        .collect();

    // A dry run is how an operator finds out which loss there is to accept, so that loss does not make it fail.
    if blocking
        .iter()
        .all(|check| consent.dry_run && check.code == CheckCode::DataLoss)
    {
        return Ok(());
    }

    let mut messages: Vec<String> = blocking
        .iter()
        .take(MAX_LISTED)
        .map(|check| format!("{}: {}", check.code, check.message))
        .collect();
    if blocking.len() > MAX_LISTED {
        let omitted = blocking.len() - MAX_LISTED;
        messages.push(format!("{omitted} more, which the plan lists"));
    }

    let hint = list_hints(checks, consent).join("; also ");
    Err(Failure::new(Code::Blocked, messages.join("; also ")).hint(hint))
}

/// Returns the hints of the checks that block the change, each once.
pub(super) fn list_hints(checks: &[Check], consent: &Consent) -> Vec<&'static str> {
    let mut hints = Vec::new();
    for check in checks {
        if check.blocks(consent) && !hints.contains(&check.code.hint()) {
            hints.push(check.code.hint());
        }
    }
    hints
}

#[cfg(test)]
mod tests {
    use chronik_admin::CheckCode::{DataLoss, InUse, LastReplica, NoQuorum, WouldLoseQuorum};
    use chronik_admin::Override::{AcceptDataLoss, ChecksWarn, ForceUnsafe};
    use clap::{Args, FromArgMatches};

    use super::*;
    use crate::args::override_flags;

    fn is_allowed(failed: &[CheckCode], flags: &str) -> bool {
        let command = Consent::augment_args(clap::Command::new("verb")).args(override_flags(&[
            ChecksWarn,
            ForceUnsafe,
            AcceptDataLoss,
        ]));
        let matches = command.get_matches_from(format!("verb {flags}").split(' '));
        let consent = Consent::from_arg_matches(&matches).unwrap();

        let checks: Vec<Check> = failed
            .iter()
            .map(|code| Check::new(*code, false, "it has failed"))
            .collect();
        enforce(&checks, &consent).is_ok()
    }

    #[test]
    fn a_flag_overrides_only_its_own_checks() {
        const ALL: &str = "--checks warn --force-unsafe --accept-data-loss";
        let cases: [(&[CheckCode], &str, bool); 12] = [
            (&[], "--yes", true),
            (&[DataLoss], "--yes --checks warn --force-unsafe", false),
            (&[DataLoss], "--accept-data-loss", true),
            (&[DataLoss], "--dry-run", true),
            (&[DataLoss, InUse], "--dry-run", false),
            (&[DataLoss, InUse], "--accept-data-loss", false),
            (&[InUse], "--force-unsafe --checks strict", false),
            (&[InUse], "--checks warn", true),
            (&[LastReplica], "--checks warn --accept-data-loss", false),
            (&[LastReplica, WouldLoseQuorum], "--force-unsafe", true),
            (&[DataLoss, InUse, WouldLoseQuorum], ALL, true),
            (&[NoQuorum], ALL, false),
        ];
        for (failed, flags, expected) in cases {
            assert_eq!(is_allowed(failed, flags), expected, "{failed:?} {flags}");
        }
    }
}
