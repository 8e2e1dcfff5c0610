//! `chronikctl topic alter`: changes a topic's settings; the cluster validates them first.

use chronik_admin::v1::Setting;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

use super::setting;
use crate::args::Consent;
use crate::commands::config::{Of, of_topic, of_topic_at, told};
use crate::exit::{Failure, Verdict};
use crate::kafka::{Kafka, outcome, text};
use crate::mutate::{self, Plan};
use crate::output::{Answer, Warning};
use crate::session::Session;
use crate::verify::{self, WITHIN};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Sets a setting; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting, required_unless_present = "reset")]
    set: Vec<(String, String)>,
    /// Resets a setting to its default; may be repeated
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

/// The requested changes.
pub(crate) struct Wanted<'a> {
    pub(crate) topic: &'a str,
    pub(crate) set: &'a [(String, String)],
    pub(crate) reset: &'a [String],
}

const INCREMENTAL_ALTER_CONFIGS: i16 = 0;
/// Kafka's resource type for topics.
const TOPIC: i8 = 2;
const SET: i8 = 0;
const DELETE: i8 = 1;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let wanted = Wanted {
        topic: &args.topic,
        set: &args.set,
        reset: &args.reset,
    };
    change(session, &wanted, &args.consent).await
}

/// Changes the settings; also used by `config set`.
pub(crate) async fn change(
    session: &Session,
    wanted: &Wanted<'_>,
    consent: &Consent,
) -> Result<Answer, Failure> {
    let mut kafka = session.own_kafka().await?;
    let topic = wanted.topic;
    let before = of_topic(&mut kafka, topic).await?;
    let action = format!("change settings of topic {topic}");
    let mut plan = Plan::new(session, &kafka.cluster_id, action);
    plan.look_with = format!("chronikctl config get --topic {topic}");
    let present = |name: &str| {
        let known = before.iter().find(|setting| setting.name == name);
        let value = known.map(|setting| setting.value.clone());
        value.unwrap_or_else(|| "-".to_owned())
    };
    for (name, value) in wanted.set {
        plan.change(format!("{name}: {} -> {value}", present(name)));
    }
    for name in wanted.reset {
        plan.change(format!("{name}: {} -> its default", present(name)));
    }
    alter(&mut kafka, wanted, true).await?;
    let act = async {
        alter(&mut kafka, wanted, false).await?;
        verified(&mut kafka, wanted).await
    };
    mutate::carry_out(session, consent, plan, act).await
}

/// The change reaches the nodes at different times, so each is queried for its current settings.
async fn verified(kafka: &mut Kafka, wanted: &Wanted<'_>) -> Result<Answer, Failure> {
    let ask = async |kafka: &mut Kafka, broker: i32| {
        let present = of_topic_at(kafka, broker, wanted.topic).await?;
        let late = present.iter().filter(|setting| !wanted.is_so(setting));
        let late = late.map(|setting| (setting.name.clone(), format!("still {}", setting.value)));
        Ok(late.collect())
    };
    let late = verify::by_brokers(kafka, WITHIN, ask).await?;
    let mut after = of_topic(kafka, wanted.topic).await?;
    after.retain(|setting| wanted.concerns(&setting.name));
    let mut answer = told(&kafka.cluster_id, &Of::Topic(wanted.topic), after);
    if !late.is_empty() {
        answer.verdict = Verdict::No;
    }
    answer
        .warnings
        .extend(late.iter().map(|(name, why)| Warning {
            code: "NOT_VERIFIED".to_owned(),
            message: format!("{name} has not reached all nodes: {why}"),
        }));
    Ok(answer)
}

impl Wanted<'_> {
    fn concerns(&self, name: &str) -> bool {
        let set = self.set.iter().map(|(set, _)| set);
        set.chain(self.reset).any(|wanted| wanted == name)
    }

    /// Whether a setting has the requested value; true for settings that are not being changed.
    fn is_so(&self, present: &Setting) -> bool {
        let mut set = self.set.iter();
        let value = set.rfind(|(name, _)| *name == present.name);
        let is_reset = self.reset.contains(&present.name);
        match value {
            Some((_, value)) => present.value == *value,
            None => !is_reset || present.source != "topic",
        }
    }
}

async fn alter(kafka: &mut Kafka, wanted: &Wanted<'_>, is_dry_run: bool) -> Result<(), Failure> {
    let set = wanted.set.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(SET)
            .with_value(Some(text(value)))
    });
    let reset = wanted.reset.iter().map(|name| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(DELETE)
            .with_value(None)
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(wanted.topic))
        .with_configs(set.chain(reset).collect());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(is_dry_run);
    let answer = kafka.steer(INCREMENTAL_ALTER_CONFIGS, &request).await?;
    let mut results = answer.responses.iter();
    results.try_for_each(|result| {
        let message = result.error_message.as_ref();
        outcome(result.error_code, "topic", wanted.topic, message)
    })
}
