//! Flags and value parsers that several commands share.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use chronik_admin::{CheckCode, Override};
use chronik_context::Access;
use clap::{Arg, ArgAction, ArgMatches, Args};

use crate::output::{Colour, Format};

/// Flags that every command takes.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Named cluster to connect to
    #[arg(short = 'c', long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Chronik's admin addresses, instead of the context's; `none` uses only the Kafka port
    #[arg(long, global = true, value_name = "HOST:PORT,..")]
    pub(crate) admin: Option<String>,
    /// Kafka addresses, instead of the context's
    #[arg(
        short = 'b',
        long = "bootstrap-server",
        short_alias = 's',
        alias = "server",
        global = true,
        value_name = "HOST:PORT,.."
    )]
    pub(crate) server: Option<String>,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORMAT",
        hide_possible_values = true,
        help = "Output format: table, wide, json, jsonl, yaml or tsv"
    )]
    pub(crate) output: Option<Format>,
    /// Table columns to show, in this order
    #[arg(long, global = true, value_name = "NAME,..", value_delimiter = ',')]
    pub(crate) columns: Vec<String>,
    /// Omit the header line of tables
    #[arg(long, global = true)]
    pub(crate) no_headers: bool,
    /// When to use colours
    #[arg(
        long,
        global = true,
        value_name = "WHEN",
        default_value = "auto",
        hide_default_value = true,
        hide_possible_values = true,
        help = "When to use colours: auto, always or never"
    )]
    pub(crate) color: Colour,
    /// Timeout for each request
    #[arg(long, global = true, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(crate) timeout: Duration,
    /// Timeout for establishing each connection
    #[arg(long, global = true, value_name = "TIME", default_value = "2s", value_parser = duration)]
    pub(crate) connect_timeout: Duration,
    /// Repeat the command periodically
    #[arg(short, long, global = true, value_name = "TIME", num_args = 0..=1, require_equals = true,
          default_missing_value = "1s", value_parser = interval,
          help = "Repeat the command every second, or at another interval with -w=5s")]
    pub(crate) watch: Option<Duration>,
    /// With -w: append lines instead of redrawing the screen
    #[arg(long, global = true)]
    pub(crate) plain: bool,
    #[command(flatten)]
    pub(crate) access: Access,
}

/// Confirmation flags of commands that change something.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Confirmation")]
pub(crate) struct Consent {
    /// Show what would be done without doing it
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// The context's name, to confirm a change to a protected context in scripts
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) confirm: Option<String>,
    #[command(flatten)]
    overrides: Overrides,
}

impl Consent {
    /// Whether the operator has given the flag that overrides this check.
    pub(crate) fn overrides(&self, check: CheckCode) -> bool {
        let flag = check.overridden_by();
        flag.is_some_and(|flag| self.overrides.given.contains(&flag))
    }

    /// Whether the command has the flag that overrides this check, if any flag does.
    pub(crate) fn offers_override(&self, check: CheckCode) -> bool {
        let flag = check.overridden_by();
        flag.is_none_or(|flag| self.overrides.offered.contains(&flag))
    }
}

/// Reads the flags of [`override_flags`]. It defines none itself, because each command has only those that its checks use.
#[derive(Clone, Debug, Default)]
struct Overrides {
    offered: Vec<Override>,
    given: Vec<Override>,
}

/// How to treat a failed check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Checks {
    Strict,
    Warn,
}

const CHECKS: &str = "checks";
const FORCE_UNSAFE: &str = "force-unsafe";
const ACCEPT_DATA_LOSS: &str = "accept-data-loss";

/// Defines the flags that override the checks of a command with a [`Consent`], as in `#[command(args = override_flags(..))]`.
pub(crate) fn override_flags(flags: &[Override]) -> Vec<Arg> {
    let define = |name: &'static str| Arg::new(name).long(name).help_heading("Confirmation");
    let flags = flags.iter().map(|flag| match flag {
        Override::ChecksWarn => define(CHECKS)
            .value_name("MODE")
            .value_parser(clap::value_parser!(Checks))
            .default_value("strict")
            .hide_possible_values(true)
            .help("On a failed safety check: strict aborts, warn continues"),
        Override::ForceUnsafe => define(FORCE_UNSAFE)
            .action(ArgAction::SetTrue)
            .help("Proceed even if a Raft group would lose its quorum or its last replica"),
        Override::AcceptDataLoss => define(ACCEPT_DATA_LOSS)
            .action(ArgAction::SetTrue)
            .help("Proceed even if stored records are lost for good; --dry-run says which"),
    });
    flags.collect()
}

impl Args for Overrides {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

impl clap::FromArgMatches for Overrides {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Overrides, clap::Error> {
        // Every flag has a default, so a flag without a value is one that the command does not have.
        let read_switch = |name: &str| matches.try_get_one::<bool>(name).ok().flatten().copied();
        let checks = matches.try_get_one::<Checks>(CHECKS).ok().flatten();

        let mut overrides = Overrides::default();
        for (flag, is_given) in [
            (
                Override::ChecksWarn,
                checks.map(|mode| *mode == Checks::Warn),
            ),
            (Override::ForceUnsafe, read_switch(FORCE_UNSAFE)),
            (Override::AcceptDataLoss, read_switch(ACCEPT_DATA_LOSS)),
        ] {
            if is_given.is_some() {
                overrides.offered.push(flag);
            }
            if is_given == Some(true) {
                overrides.given.push(flag);
            }
        }
        Ok(overrides)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Overrides::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Bytes per second; `None` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) Option<u64>);

impl fmt::Display for Rate {
    /// Formats the rate in command line syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => f.write_str("none"),
            Some(bytes) if bytes % (1 << 20) == 0 => write!(f, "{}MiB/s", bytes >> 20),
            Some(bytes) if bytes % (1 << 10) == 0 => write!(f, "{}KiB/s", bytes >> 10),
            Some(bytes) => write!(f, "{bytes}B/s"),
        }
    }
}

/// Parses an integer, but refuses the leading `+` that `str::parse` ignores: a user who types `+1` means "one more",
/// not 1.
pub(crate) fn integer<T: FromStr>(text: &str) -> Option<T> {
    if text.starts_with('+') {
        return None;
    }
    text.parse().ok()
}

/// `50MiB/s`, `800KiB/s`, `1GB/s`, `none`.
pub(crate) fn rate(text: &str) -> Result<Rate, String> {
    if text == "none" {
        return Ok(Rate(None));
    }
    match size(text.strip_suffix("/s").unwrap_or(text)) {
        Some(bytes) => Ok(Rate(Some(bytes))),
        None => Err(format!(
            "{text:?} is not a rate; try 50MiB/s, 800KiB/s or none"
        )),
    }
}

/// `512MiB`, `1.5GiB`, `10GB`.
pub(crate) fn size(text: &str) -> Option<u64> {
    let ByteSize(bytes) = text.parse().ok()?;
    // `bytesize` also reads `50` and `50Mb` (megabits) as bytes, and saturates on overflow.
    if text.ends_with('B') && bytes < u64::MAX {
        Some(bytes)
    } else {
        None
    }
}

/// Parses a non-zero interval: zero would send requests without a pause.
pub(crate) fn interval(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("the interval must be greater than zero; try 1s".to_owned()),
        interval => Ok(interval),
    }
}

/// `200ms`, `5s`, `2m`, `1h30m`, `1d`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        // A longer one could overflow a deadline.
        Ok(duration) if u64::try_from(duration.as_millis()).is_ok() => Ok(duration),
        _ => Err(format!(
            "{text:?} is not a duration; try 200ms, 5s, 2m, 1h or 1d"
        )),
    }
}

/// Parses `TOPIC/PARTITION`.
pub(crate) fn partition(text: &str) -> Result<(String, i32), String> {
    let parts = text.rsplit_once('/');
    let (topic, number) =
        parts.ok_or_else(|| format!("{text:?} is not in the form TOPIC/PARTITION"))?;
    let number = integer(number).ok_or_else(|| format!("{number:?} is not a partition number"))?;
    Ok((topic.to_owned(), number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_a_number_and_a_unit() {
        assert_eq!(rate("50MiB/s"), Ok(Rate(Some(50 << 20))));
        assert_eq!(rate("1.5MiB/s"), Ok(Rate(Some(3 << 19))));
        assert_eq!(rate("800kB"), Ok(Rate(Some(800_000))));
        assert_eq!(rate("none"), Ok(Rate(None)));

        for text in ["50MiB/s", "800KiB/s", "1001B/s", "none"] {
            assert_eq!(rate(text).unwrap().to_string(), text);
        }
        for invalid in ["", "50", "MiB/s", "50Mb/s", "99999999999GiB/s", "-1MiB/s"] {
            let error = rate(invalid).unwrap_err();
            assert!(error.contains("is not a rate; try"), "{error}");
        }
    }

    #[test]
    fn durations_have_a_unit_and_fit_in_a_deadline() {
        assert_eq!(duration("200ms"), Ok(Duration::from_millis(200)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(duration("1d"), Ok(Duration::from_secs(86_400)));
        for invalid in ["", "5", "soon", "-1s", "18446744073709551615s"] {
            assert!(duration(invalid).is_err(), "{invalid}");
        }
        assert!(interval("0s").is_err());
    }
}
