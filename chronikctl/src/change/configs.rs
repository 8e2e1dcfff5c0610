//! Changes the settings of a topic, a broker or the cluster; the cluster validates them first.

use chronik_admin::Code;
use chronik_admin::v1::Setting;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use super::topics::PlannedTopics;
use super::units::plain_value;
use crate::args::Consent;
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{Change, Plan, Target, Value};
use crate::cluster::configs::{NODE, Resource, SECRET, TOPIC, is_secret};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, text};
use crate::output::{Report, Tone};
use crate::session::Session;
use crate::views::settings::render;

/// The requested changes.
pub(crate) struct Changes<'a> {
    pub(crate) resource: Resource,
    pub(crate) set: &'a [(String, String)],
    pub(crate) reset: &'a [String],
}

const SET: i8 = 0;
const DELETE: i8 = 1;

/// Parses `NAME=VALUE`, and converts a time or size with a unit to a plain number.
pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=');
    let (name, value) = pair.ok_or_else(|| format!("{text:?} is not in the form NAME=VALUE"))?;
    Ok((name.to_owned(), plain_value(name, value)?))
}

pub(crate) async fn change(
    session: &Session,
    changes: &Changes<'_>,
    consent: &Consent,
) -> Result<Report, Failure> {
    let resource = &changes.resource;
    let mut kafka = session.verified_kafka().await?;
    let planned = match resource {
        Resource::Topic(name) => {
            PlannedTopics::read(&mut kafka, std::slice::from_ref(name)).await?
        }
        _ => PlannedTopics::default(),
    };
    let before = resource.read(&mut kafka).await?;
    let action = match resource {
        Resource::Cluster => "change the defaults of all topics".to_owned(),
        _ => format!("change settings of {resource}"),
    };
    let mut plan = Plan::new(session, &kafka.cluster_id, action);
    plan.topics = planned.clone();
    plan.status_command = format!("chronikctl config get --{resource}");

    for (name, value) in changes.set {
        plan_setting(&mut plan, resource, &before, name, Some(value));
    }
    for name in changes.reset {
        plan_setting(&mut plan, resource, &before, name, None);
    }
    alter(&mut kafka, changes, true).await?;

    let writes = plan.writes.clone();
    let act = async {
        planned.check_not_recreated(&mut kafka).await?;
        check_unchanged(&writes, &before, &resource.read(&mut kafka).await?)?;
        alter(&mut kafka, changes, false).await?;
        let verified = verify::await_writes(&mut kafka, &writes, VERIFY_TIMEOUT).await?;
        let mut after = resource.read(&mut kafka).await?;
        after.retain(|setting| {
            writes
                .iter()
                .any(|write| write.target.to_string() == setting.name)
        });

        let is_unlisted = after.is_empty();
        let mut report = render(&kafka.cluster_id, resource, after);
        if is_unlisted {
            let line = "the change was accepted; the cluster now lists no value for these settings";
            report.headlines.push((Tone::Plain, line.to_owned()));
        }
        verified.warn_of_pending(&mut report);
        Ok(report)
    };
    super::execute(session, consent, plan, act).await
}

/// The journal must have the values that are really overwritten, or an undo would restore older ones.
fn check_unchanged(
    writes: &[Change],
    planned: &[Setting],
    present: &[Setting],
) -> Result<(), Failure> {
    for write in writes {
        let name = write.target.to_string();
        let before = planned.iter().find(|setting| setting.name == name);
        let now = present.iter().find(|setting| setting.name == name);
        if before != now {
            let message =
                format!("nothing was changed: {name} has been changed since the plan was made");
            return Err(Failure::new(Code::Stale, message).hint("repeat with --dry-run"));
        }
    }
    Ok(())
}

/// Plans to set a setting, or to reset it if there is no value.
fn plan_setting(
    plan: &mut Plan,
    resource: &Resource,
    settings: &[Setting],
    name: &str,
    value: Option<&str>,
) {
    let present = settings.iter().find(|setting| setting.name == name);
    let is_sensitive = is_secret(name) || present.is_some_and(|setting| setting.value == SECRET);
    let before = match present {
        Some(setting) if is_sensitive && setting.source == resource.source() => Value::from(SECRET),
        _ if is_sensitive => Value::Absent,
        Some(setting) if setting.source == resource.source() => Value::Text(setting.value.clone()),
        Some(setting) if !setting.value.is_empty() => Value::Inherited {
            default: setting.value.clone(),
        },
        _ => Value::Absent,
    };

    let after = match value {
        Some(_) if is_sensitive => Some(SECRET),
        _ => value,
    };
    let target = Target::Config {
        resource: resource.clone(),
        name: name.to_owned(),
    };
    plan.write(target, before, after);
    if is_sensitive {
        plan.change(format!(
            "the change of {name} cannot be undone, because the journal keeps no secret"
        ));
    }
}

pub(super) async fn alter(
    kafka: &mut Kafka,
    changes: &Changes<'_>,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let set = changes.set.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(SET)
            .with_value(Some(text(value)))
    });

    let reset = changes.reset.iter().map(|name| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(DELETE)
            .with_value(None)
    });

    let resource = AlterConfigsResource::default().with_configs(set.chain(reset).collect());
    let resource = match &changes.resource {
        Resource::Topic(topic) => resource
            .with_resource_type(TOPIC)
            .with_resource_name(text(topic)),
        Resource::Node(node) => resource
            .with_resource_type(NODE)
            .with_resource_name(text(&node.to_string())),
        // The broker without a name stands for the cluster.
        Resource::Cluster => resource.with_resource_type(NODE),
    };
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(is_dry_run);

    // A broker validates its own settings.
    let response = match changes.resource {
        Resource::Node(node) => {
            kafka
                .send(i32::try_from(node).unwrap_or(i32::MAX), &request)
                .await?
        }
        _ => kafka.send_controller(&request).await?,
    };
    let subject = match &changes.resource {
        Resource::Cluster => "cluster defaults".to_owned(),
        other => other.to_string(),
    };
    for result in &response.responses {
        check(result.error_code, &subject, result.error_message.as_deref())?;
    }
    Ok(())
}
