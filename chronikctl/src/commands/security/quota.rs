//! `chronikctl quota`: Kafka's client quotas.

use std::net::IpAddr;

use chronik_admin::Code;
use chronik_admin::v1::{AlterQuotaRequest, QuotaChanged, QuotaEntityPart};
use clap::Subcommand;

use super::{user_name, with_table};
use crate::args::{Consent, rate};
use crate::change::access::AccessChange;
use crate::change::{self, Change, Target};
use crate::cluster::access::{self, QUOTA_KEYS};
use crate::exit::Failure;
use crate::output::{Column, Report, Table, Tone};
use crate::session::Session;
use crate::views::access::{describe_entity, format_quota};

const LIST: &str = "chronikctl quota list";
const QUOTAS: &str = "The limits, of which `none` removes one:
producer_byte_rate=10MiB/s     bytes produced
consumer_byte_rate=20MiB/s     bytes fetched
request_percentage=50          percent of one thread
controller_mutation_rate=10/s  partitions created or deleted
connection_creation_rate=20/s  new connections of an IP
max_connections=500            open connections of a user
max_partitions=2000            partitions of a user's topics";
const COLUMNS: [Column; 3] = [
    Column::text("entity"),
    Column::text("quota"),
    Column::number("limit"),
];

#[derive(Debug, Subcommand)]
pub(crate) enum Quota {
    /// Sets quotas of a user, a client id, both, or an IP address; all but max_partitions apply per node
    #[command(
        after_help = "Examples:\n  chronikctl quota set --user alice producer_byte_rate=10MiB/s consumer_byte_rate=20MiB/s\n  chronikctl quota set --default user,client-id request_percentage=50\n  chronikctl quota set --ip 10.0.0.7 connection_creation_rate=20/s\n  chronikctl quota set --default user max_connections=500 max_partitions=2000\n  chronikctl quota set --user alice producer_byte_rate=none"
    )]
    Set(SetArgs),
    /// Lists all quotas, or those of the entities that have the given parts
    #[command(
        after_help = "Examples:\n  chronikctl quota list\n  chronikctl quota list --user alice"
    )]
    List(Entity),
    /// Removes all quotas of one entity
    #[command(
        after_help = "Examples:\n  chronikctl quota delete --user alice --yes\n  chronikctl quota delete --default ip"
    )]
    Delete(DeleteArgs),
}

/// What a quota is set for.
#[derive(Debug, clap::Args)]
pub(crate) struct Entity {
    /// This user
    #[arg(long, value_name = "NAME", value_parser = user_name)]
    user: Option<String>,
    /// This client id
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// This IP address, which has only a connection creation rate
    #[arg(long, value_name = "IP")]
    ip: Option<IpAddr>,
    /// Each user, client id or IP address that has no quota of its own
    #[arg(long = "default", value_name = "TYPE,..", value_delimiter = ',', value_parser = ["user", "client-id", "ip"])]
    defaults: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    entity: Entity,
    #[arg(value_name = "QUOTA=LIMIT", required = true, value_parser = limit, help = QUOTAS)]
    limits: Vec<Limit>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    entity: Entity,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Clone, Debug, PartialEq)]
struct Limit {
    key: String,
    /// `None` removes the quota.
    value: Option<f64>,
}

impl Entity {
    fn parts(&self) -> Result<Vec<QuotaEntityPart>, Failure> {
        let names = [
            ("user", self.user.clone()),
            ("client-id", self.client_id.clone()),
            ("ip", self.ip.map(|ip| ip.to_canonical().to_string())),
        ];

        let mut parts = Vec::new();
        for (entity_type, name) in names {
            let is_default = self.defaults.iter().any(|given| given == entity_type);
            if is_default && name.is_some() {
                return Err(Failure::usage(format!(
                    "give either --{entity_type} or --default {entity_type}"
                )));
            }
            if is_default || name.is_some() {
                parts.push(QuotaEntityPart {
                    entity_type: entity_type.to_owned(),
                    name,
                });
            }
        }
        Ok(parts)
    }

    fn request(&self) -> Result<AlterQuotaRequest, Failure> {
        let entity = self.parts()?;
        if entity.is_empty() {
            return Err(Failure::usage("the quota's entity is missing")
                .hint("add --user, --client-id or --ip, or --default with user, client-id or ip"));
        }
        Ok(AlterQuotaRequest {
            entity,
            ..Default::default()
        })
    }
}

pub(crate) async fn run(session: &Session, quota: &Quota) -> Result<Report, Failure> {
    match quota {
        Quota::Set(args) => set(session, args).await,
        Quota::List(entity) => list(session, entity).await,
        Quota::Delete(args) => {
            let request = AlterQuotaRequest {
                remove: QUOTA_KEYS.map(str::to_owned).into(),
                ..args.entity.request()?
            };
            alter(session, &args.consent, "delete", &request).await
        }
    }
}

async fn list(session: &Session, entity: &Entity) -> Result<Report, Failure> {
    let (cluster_id, mut list) = access::quotas(session).await?;
    let wanted = entity.parts()?;
    list.quotas
        .retain(|quota| wanted.iter().all(|part| quota.entity.contains(part)));

    let mut table = Table::new(&COLUMNS);
    for quota in &list.quotas {
        for (key, value) in &quota.values {
            table.row(vec![
                describe_entity(&quota.entity).into(),
                key.into(),
                format_quota(key, Some(*value)).into(),
            ]);
        }
    }

    Ok(with_table(
        Report::of("QuotaList", &cluster_id, &list),
        "quotas",
        table,
        "no quota was found",
    ))
}

async fn set(session: &Session, args: &SetArgs) -> Result<Report, Failure> {
    let mut request = args.entity.request()?;
    for Limit { key, value } in &args.limits {
        if request.set.contains_key(key) || request.remove.contains(key) {
            return Err(Failure::usage(format!("{key} is given twice")));
        }
        match value {
            Some(value) => _ = request.set.insert(key.clone(), *value),
            None => request.remove.push(key.clone()),
        }
    }

    alter(session, &args.consent, "set", &request).await
}

async fn alter(
    session: &Session,
    consent: &Consent,
    verb: &str,
    request: &AlterQuotaRequest,
) -> Result<Report, Failure> {
    let entity = describe_entity(&request.entity);
    let mut change =
        AccessChange::begin(session, &format!("{verb} the quotas of {entity}"), LIST).await?;
    let planned = change.preview(request).await?;
    if planned.previous_values.is_empty() && planned.values.is_empty() {
        return Err(Failure::new(Code::NotFound, format!("{entity} has no quota")).hint(LIST));
    }

    for write in list_changes(&planned) {
        change.plan.write(write.target, write.before, write.after);
    }

    let plan = change.plan.clone();
    let act = Box::pin(async {
        // The journal must have the values that are really overwritten.
        if change.preview(request).await?.previous_values != planned.previous_values {
            let message = format!(
                "nothing was changed: the quotas of {entity} have been changed since the plan was made"
            );
            return Err(Failure::new(Code::Stale, message).hint(LIST));
        }
        change
            .apply(request, |changed, report| {
                report
                    .headlines
                    .push((Tone::Strong, format!("quotas of {entity}, on each node:")));
                report.headlines.extend(
                    list_changes(changed)
                        .iter()
                        .map(|line| (Tone::Plain, format!("  {line}"))),
                );
            })
            .await
    });
    change::execute(session, consent, plan, act).await
}

/// Includes the quotas of the entity that stay as they are.
fn list_changes(changed: &QuotaChanged) -> Vec<Change> {
    let mut changes = Vec::new();
    for key in QUOTA_KEYS {
        let before = changed.previous_values.get(key).copied();
        let after = changed.values.get(key).copied();
        if before.is_some() || after.is_some() {
            let target = Target::Quota {
                entity: changed.entity.clone(),
                key: key.to_owned(),
            };
            changes.push(Change::new(target, before, after));
        }
    }
    changes
}

/// Parses `QUOTA=LIMIT`.
fn limit(text: &str) -> Result<Limit, String> {
    let (key, value) = text
        .split_once('=')
        .ok_or("expected QUOTA=LIMIT, such as producer_byte_rate=10MiB/s")?;
    if !QUOTA_KEYS.contains(&key) {
        return Err(format!("the quotas are {}", QUOTA_KEYS.join(", ")));
    }

    let value = match key {
        "producer_byte_rate" | "consumer_byte_rate" => rate(value)?.0.map(|bytes| bytes as f64),
        "request_percentage" => number(value, "%")?,
        "controller_mutation_rate" | "connection_creation_rate" => number(value, "/s")?,
        _ => number(value, "")?,
    };
    Ok(Limit {
        key: key.to_owned(),
        value,
    })
}

/// A positive number, whose unit is optional, or `none`.
fn number(text: &str, unit: &str) -> Result<Option<f64>, String> {
    if text.starts_with('+') {
        return Err(format!("{text:?} is relative; give the new limit itself"));
    }

    match text.strip_suffix(unit).unwrap_or(text).parse::<f64>() {
        Ok(value) if value.is_finite() && value > 0.0 => Ok(Some(value)),
        _ if text == "none" => Ok(None),
        _ => Err(format!(
            "{text:?} is not a positive number; try 50{unit} or none"
        )),
    }
}
