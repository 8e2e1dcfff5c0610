//! The node's log filter as Kafka's broker loggers. A logger is a module path with `.` for `::`, because
//! `kafka-configs.sh` accepts no colon in a name.

use std::collections::BTreeMap;

use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::kafka::error_code::{ErrorCode, Rejection};

const ROOT: &str = "root";
/// Kafka's tool changes only loggers that are listed: these, and those that the filter names.
const MODULES: [&str; 16] = [
    "chronik_core",
    "chronik_server",
    "chronik_server::admin",
    "chronik_server::auth",
    "chronik_server::backup",
    "chronik_server::broker",
    "chronik_server::cluster",
    "chronik_server::coordinator",
    "chronik_server::kafka",
    "chronik_server::peer",
    "chronik_server::remote",
    "chronik_server::repair",
    "chronik_server::shard",
    "chronik_server::tier",
    "chronik_wal",
    "raft",
];

/// Returns every logger with its effective level.
pub(super) fn levels(filter: &Targets) -> BTreeMap<String, String> {
    let root = filter.default_level().unwrap_or(LevelFilter::OFF);
    let level_of = |target: &str| {
        let parents = filter.iter().filter(|(name, _)| target.starts_with(name));
        let nearest = parents.max_by_key(|(name, _)| name.len());
        nearest.map_or(root, |(_, level)| level)
    };
    let loggers = targets(filter).map(|target| (name_of(target), level_of(target)));
    let loggers = loggers.chain([(ROOT.to_owned(), root)]);
    loggers
        .map(|(name, level)| (name, level.to_string().to_uppercase()))
        .collect()
}

/// Returns the target of a logger, which is empty for the root, and its new level.
pub(super) fn parse_change(
    filter: &Targets,
    name: &str,
    level: Option<&str>,
) -> Result<(String, Option<LevelFilter>), Rejection> {
    let target = match (name, level) {
        (ROOT, None) => {
            let message = "the level of the root logger cannot be removed".to_owned();
            return Err((ErrorCode::InvalidRequest, message));
        }
        (ROOT, Some(_)) => Some(""),
        _ => targets(filter).find(|target| name_of(target) == name),
    };

    let unknown = || {
        (
            ErrorCode::InvalidConfig,
            format!("there is no logger {name:?}"),
        )
    };
    let target = target.ok_or_else(unknown)?;
    Ok((target.to_owned(), level.map(parse_level).transpose()?))
}

fn parse_level(level: &str) -> Result<LevelFilter, Rejection> {
    match level {
        "OFF" => Ok(LevelFilter::OFF),
        "FATAL" | "ERROR" => Ok(LevelFilter::ERROR),
        "WARN" => Ok(LevelFilter::WARN),
        "INFO" => Ok(LevelFilter::INFO),
        "DEBUG" => Ok(LevelFilter::DEBUG),
        "TRACE" => Ok(LevelFilter::TRACE),
        _ => Err((
            ErrorCode::InvalidConfig,
            format!("{level:?} is not a log level; use ERROR, WARN, INFO, DEBUG, TRACE or OFF"),
        )),
    }
}

fn targets(filter: &Targets) -> impl Iterator<Item = &str> {
    filter.iter().map(|(target, _)| target).chain(MODULES)
}

fn name_of(target: &str) -> String {
    target.replace("::", ".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logger_has_the_level_of_its_nearest_parent() {
        let filter = "warn,chronik_server=info,chronik_server::shard::reads=trace";
        let levels = levels(&filter.parse().unwrap());
        let names = [
            "root",
            "raft",
            "chronik_server.shard",
            "chronik_server.shard.reads",
        ];

        assert_eq!(
            names.map(|name| levels[name].as_str()),
            ["WARN", "WARN", "INFO", "TRACE"]
        );
    }
}
