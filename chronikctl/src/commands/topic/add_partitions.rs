//! `chronikctl topic add-partitions`: adds partitions, after warning that keys will map to different partitions.

use crate::args::Consent;
use crate::change::items::items;
use crate::change::verify::{self, Rejections, VERIFY_TIMEOUT};
use crate::change::{self, Plan, Target, topics};
use crate::cluster::kafka::lookup;
use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// New total number of partitions
    #[arg(long, value_name = "COUNT")]
    total: i32,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let topic = lookup::find(&mut kafka, &args.topic).await?;
    topics::add_partitions(&mut kafka, &args.topic, args.total, true).await?;

    let name = &args.topic;
    let total = args.total;
    let action = format!("increase topic {name} to {total} partitions");
    let mut plan = Plan::new(session, &cluster_id, action);
    let target = Target::Topic {
        topic: name.clone(),
    };
    plan.write(target, topic.partitions.len() as u64, i64::from(total));
    plan.change(topics::KEYS_WILL_MOVE);

    let writes = plan.writes.clone();
    let act = async {
        topics::add_partitions(&mut kafka, &args.topic, args.total, false).await?;
        let extended =
            verify::await_items(&mut kafka, &writes, Rejections::new(), VERIFY_TIMEOUT).await?;
        Ok(items(&cluster_id, "topic", "extended", extended))
    };
    change::execute(session, &args.consent, plan, act).await
}
