//! Gives Kafka the throttle for the current wave, and afterwards the settings that it had before.
//!
//! A throttle consists of two rates on each broker, and of two lists on each topic that name the replicas to which the
//! rates apply. One that is left behind slows down every later catch-up of those replicas.

use std::collections::BTreeMap;

use chronik_admin::Code;

use crate::change::configs::{Changes, alter};
use crate::change::verify::{VERIFY_TIMEOUT, await_writes};
use crate::change::{Change, Target, Value};
use crate::cluster::NodeId;
use crate::cluster::configs::{Resource, SECRET, is_same_value};
use crate::cluster::placement::ledger::{Ledger, LocalOperation, LockedLedger, ReplacedSetting};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::note;

const RATES: [&str; 2] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
];
const SENDERS: &str = "leader.replication.throttled.replicas";
const RECEIVERS: &str = "follower.replication.throttled.replicas";

/// Values by resource and name.
type Settings = BTreeMap<Resource, BTreeMap<&'static str, String>>;

/// Sets what the current wave needs. The earlier values are saved first.
pub(super) async fn apply(kafka: &mut Kafka, locked: &mut LockedLedger) -> Result<(), Failure> {
    let mut writes = Vec::new();
    let mut changed = Vec::new();
    for (resource, settings) in needed_settings(&locked.ledger) {
        if is_down(kafka, &resource) {
            continue;
        }

        for (name, needed) in settings {
            let replaced = &mut locked.ledger.replaced_settings;
            let position = match replaced
                .iter()
                .position(|known| known.resource == resource && known.name == name)
            {
                Some(position) => position,
                None => {
                    replaced.push(prepare_replacement(kafka, &resource, name, &needed).await?);
                    replaced.len() - 1
                }
            };

            let setting = &mut replaced[position];
            let value = merge_with_earlier(setting, needed);
            if setting.written.last() != Some(&value) {
                setting.written.push(value);
                setting.is_confirmed = false;
            }
            if !setting.is_confirmed {
                changed.push(position);
            }
        }
    }
    locked.save()?;

    let replaced = &mut locked.ledger.replaced_settings;
    for position in &changed {
        let setting = &replaced[*position];
        writes.push(write_value(kafka, setting, setting.written.last()).await?);
    }
    await_brokers(kafka, &writes).await?;
    for position in changed {
        replaced[position].is_confirmed = true;
    }
    Ok(())
}

/// Restores the settings that the current wave does not need. Those of a broker that is down stay in the ledger.
pub(super) async fn restore(kafka: &mut Kafka, ledger: &mut Ledger) -> Result<(), Failure> {
    let needed = needed_settings(ledger);
    let mut kept = Vec::new();
    let mut writes = Vec::new();
    for setting in &ledger.replaced_settings {
        let ReplacedSetting { resource, name, .. } = setting;
        if needed.contains_key(resource) || is_down(kafka, resource) {
            kept.push(setting.clone());
            continue;
        }

        let present = match read_value(kafka, resource, name).await {
            Err(failure) if failure.error.code == Code::NotFound => continue,
            outcome => outcome?,
        };
        // A broker that lags still reports the earlier value.
        let is_ours = present == setting.before
            || present.is_some_and(|present| {
                present == SECRET
                    || setting
                        .written
                        .iter()
                        .any(|written| is_same_value(written, &present))
            });
        if is_ours {
            writes.push(write_value(kafka, setting, setting.before.as_ref()).await?);
        } else {
            note(&format!(
                "warning: {name} of {resource} was changed during the operation, and keeps its new value"
            ));
        }
    }

    // Otherwise the next wave could read our own value from a broker that lags, and take it for the earlier one.
    await_brokers(kafka, &writes).await?;
    ledger.replaced_settings = kept;
    Ok(())
}

fn needed_settings(ledger: &Ledger) -> Settings {
    let mut settings = Settings::new();
    let Some(rate) = ledger.throttle else {
        return settings;
    };

    for planned in ledger
        .operations
        .iter()
        .flat_map(LocalOperation::current_wave)
    {
        let adding = planned.adding();
        if adding.is_empty() {
            continue;
        }

        for node in planned.from.iter().chain(&adding) {
            settings.insert(
                Resource::Node(*node),
                RATES.map(|name| (name, rate.to_string())).into(),
            );
        }
        // Any of the present replicas may become the leader.
        let lists = settings
            .entry(Resource::Topic(planned.topic.clone()))
            .or_default();
        append_replicas(
            lists.entry(SENDERS).or_default(),
            planned.partition,
            &planned.from,
        );
        append_replicas(
            lists.entry(RECEIVERS).or_default(),
            planned.partition,
            &adding,
        );
    }
    settings
}

fn append_replicas(list: &mut String, partition: i32, nodes: &[NodeId]) {
    for node in nodes {
        if !list.is_empty() {
            list.push(',');
        }
        list.push_str(&format!("{partition}:{node}"));
    }
}

/// The replicas that were throttled before stay so. A rate is replaced.
fn merge_with_earlier(setting: &ReplacedSetting, needed: String) -> String {
    let before = setting.before.as_deref().unwrap_or_default().trim();
    if before.is_empty() || RATES.contains(&setting.name.as_str()) {
        return needed;
    }
    if before == "*" {
        return before.to_owned();
    }

    let mut replicas: Vec<&str> = before
        .split(',')
        .map(str::trim)
        .chain(needed.split(','))
        .collect();
    replicas.sort_unstable();
    replicas.dedup();
    replicas.join(",")
}

/// Reads the earlier value. The broker validates the new one, so that the ledger gets nothing that cannot be restored.
async fn prepare_replacement(
    kafka: &mut Kafka,
    resource: &Resource,
    name: &str,
    value: &str,
) -> Result<ReplacedSetting, Failure> {
    let before = read_value(kafka, resource, name).await?;
    if before.as_deref() == Some(SECRET) {
        let message = format!(
            "{resource} has a value for {name} that it does not reveal, so it could not be restored"
        );
        return Err(Failure::new(Code::Blocked, message)
            .hint(format!("chronikctl config set --{resource} --reset {name}")));
    }

    let set = [(name.to_owned(), value.to_owned())];
    alter(
        kafka,
        &Changes {
            resource: resource.clone(),
            set: &set,
            reset: &[],
        },
        true,
    )
    .await?;
    Ok(ReplacedSetting {
        resource: resource.clone(),
        name: name.to_owned(),
        before,
        written: Vec::new(),
        is_confirmed: false,
    })
}

/// Returns the value that is set on the resource itself.
async fn read_value(
    kafka: &mut Kafka,
    resource: &Resource,
    name: &str,
) -> Result<Option<String>, Failure> {
    let mut settings = resource.read(kafka).await?.into_iter();
    let own = settings.find(|setting| setting.name == name && setting.source == resource.source());
    Ok(own.map(|setting| setting.value))
}

/// Sets or removes a value, and returns the write for verification.
async fn write_value(
    kafka: &mut Kafka,
    setting: &ReplacedSetting,
    value: Option<&String>,
) -> Result<Change, Failure> {
    let mut set = Vec::new();
    let mut reset = Vec::new();
    match value {
        Some(value) => set.push((setting.name.clone(), value.clone())),
        None => reset.push(setting.name.clone()),
    }
    alter(
        kafka,
        &Changes {
            resource: setting.resource.clone(),
            set: &set,
            reset: &reset,
        },
        false,
    )
    .await?;

    let target = Target::Config {
        resource: setting.resource.clone(),
        name: setting.name.clone(),
    };
    Ok(Change::new(
        target,
        Value::Absent,
        value.map(String::as_str),
    ))
}

async fn await_brokers(kafka: &mut Kafka, writes: &[Change]) -> Result<(), Failure> {
    match await_writes(kafka, writes, VERIFY_TIMEOUT)
        .await?
        .pending
        .pop_first()
    {
        Some((name, why)) => Err(Failure::new(
            Code::Deadline,
            format!("{name} has not reached all brokers: {why}"),
        )),
        None => Ok(()),
    }
}

/// Only a broker itself accepts a change of its settings.
fn is_down(kafka: &Kafka, resource: &Resource) -> bool {
    matches!(resource, Resource::Node(node) if kafka.address(*node as i32).is_none())
}
