//! `chronikctl topic alter`: changes a topic's settings; the cluster validates them first.

use chronik_admin::v1::Setting;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use super::{retention, setting};
use crate::args::Consent;
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Plan};
use crate::cluster::configs::{Resource, cluster_defaults, topic_settings, topic_settings_at};
use crate::exit::{Failure, Verdict};
use crate::kafka::{Kafka, outcome, text};
use crate::output::{Report, Warning, readable_value};
use crate::session::Session;
use crate::views::settings::render;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Sets a setting, such as retention.ms=1d or retention.bytes=10GiB; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting, required_unless_present = "reset")]
    set: Vec<(String, String)>,
    /// Resets a setting to its default; may be repeated
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

/// The requested changes.
pub(crate) struct Changes<'a> {
    /// None stands for the cluster's defaults.
    pub(crate) topic: Option<&'a str>,
    pub(crate) set: &'a [(String, String)],
    pub(crate) reset: &'a [String],
}

const INCREMENTAL_ALTER_CONFIGS: i16 = 0;
/// Kafka's resource types for topics and brokers; the broker without a name is the cluster.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let changes = Changes {
        topic: Some(&args.topic),
        set: &args.set,
        reset: &args.reset,
    };
    change(session, &changes, &args.consent).await
}

/// Changes the settings; also used by `config set`.
pub(crate) async fn change(
    session: &Session,
    changes: &Changes<'_>,
    consent: &Consent,
) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let before = changes.read_settings(&mut kafka, None).await?;
    let action = match changes.topic {
        Some(topic) => format!("change settings of topic {topic}"),
        None => "change the defaults of all topics".to_owned(),
    };
    let mut plan = Plan::new(session, &kafka.cluster_id, action);
    plan.status_command = format!("chronikctl config get --{}", changes.resource());

    let present = |name: &str| {
        let known = before.iter().find(|setting| setting.name == name);
        let value = known.map(|setting| readable_value(name, &setting.value));
        value.unwrap_or_else(|| "-".to_owned())
    };
    for (name, value) in changes.set {
        let value = readable_value(name, value);
        plan.change(format!("{name}: {} -> {value}", present(name)));
    }

    for name in changes.reset {
        plan.change(format!("{name}: {} -> its default", present(name)));
    }
    alter(&mut kafka, changes, true).await?;
    for line in retention::describe_loss(&mut kafka, &before, changes).await? {
        plan.change(line);
    }

    let act = async {
        alter(&mut kafka, changes, false).await?;
        verified(&mut kafka, changes).await
    };
    change::execute(session, consent, plan, act).await
}

/// The change reaches the nodes at different times, so each is queried for its current settings.
async fn verified(kafka: &mut Kafka, changes: &Changes<'_>) -> Result<Report, Failure> {
    let find_pending = async |kafka: &mut Kafka, broker: i32| {
        let present = changes.read_settings(kafka, Some(broker)).await?;
        let pending = present
            .iter()
            .filter(|setting| !changes.is_satisfied(setting));
        let pending =
            pending.map(|setting| (setting.name.clone(), format!("still {}", setting.value)));
        Ok(pending.collect())
    };
    let pending = verify::poll_brokers(kafka, VERIFY_TIMEOUT, find_pending).await?;
    let mut after = changes.read_settings(kafka, None).await?;
    after.retain(|setting| changes.concerns(&setting.name));

    let mut report = render(&kafka.cluster_id, &changes.resource(), after);
    if !pending.is_empty() {
        report.verdict = Verdict::No;
    }

    report
        .warnings
        .extend(pending.iter().map(|(name, why)| Warning {
            code: "NOT_VERIFIED".to_owned(),
            message: format!("{name} has not reached all nodes: {why}"),
        }));
    Ok(report)
}

impl Changes<'_> {
    fn resource(&self) -> Resource<'_> {
        self.topic.map_or(Resource::Cluster, Resource::Topic)
    }

    /// The kind of the resource, which is also the source of the settings that it sets.
    fn noun(&self) -> &'static str {
        self.topic.map_or("cluster", |_| "topic")
    }

    /// Returns the current settings, from a specific broker or from any.
    async fn read_settings(
        &self,
        kafka: &mut Kafka,
        broker: Option<i32>,
    ) -> Result<Vec<Setting>, Failure> {
        match (self.topic, broker) {
            (Some(topic), Some(broker)) => topic_settings_at(kafka, broker, topic).await,
            (Some(topic), None) => topic_settings(kafka, topic).await,
            (None, broker) => cluster_defaults(kafka, broker).await,
        }
    }

    fn concerns(&self, name: &str) -> bool {
        let set = self.set.iter().map(|(set, _)| set);
        set.chain(self.reset).any(|changes| changes == name)
    }

    /// Whether a setting has the requested value; true for settings that are not being changed.
    fn is_satisfied(&self, present: &Setting) -> bool {
        let mut set = self.set.iter();
        let value = set.rfind(|(name, _)| *name == present.name);
        let is_reset = self.reset.contains(&present.name);
        match value {
            Some((_, value)) => present.value == *value,
            None => !is_reset || present.source != self.noun(),
        }
    }
}

async fn alter(kafka: &mut Kafka, changes: &Changes<'_>, is_dry_run: bool) -> Result<(), Failure> {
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

    let resource = AlterConfigsResource::default()
        .with_resource_type(changes.topic.map_or(BROKER, |_| TOPIC))
        .with_resource_name(text(changes.topic.unwrap_or_default()))
        .with_configs(set.chain(reset).collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(is_dry_run);
    let response = kafka
        .call_controller(INCREMENTAL_ALTER_CONFIGS, &request)
        .await?;
    let mut results = response.responses.iter();

    results.try_for_each(|result| {
        let message = result.error_message.as_ref();
        let name = changes.topic.unwrap_or("defaults");
        outcome(result.error_code, changes.noun(), name, message)
    })
}
