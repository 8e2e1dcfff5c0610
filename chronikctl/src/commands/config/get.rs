//! `chronikctl config get`: a topic's settings through the Kafka protocol, a node's as the node itself reports them.

use chronik_admin::client::Client;
use chronik_admin::v1::{NodeConfigRequest, Setting};

use super::ResourceArgs;
use crate::cluster::admin;
use crate::cluster::configs::Resource;
use crate::exit::Failure;
use crate::output::{Report, note};
use crate::session::Session;
use crate::views::settings::render;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    resource: ResourceArgs,
    /// Only these settings
    #[arg(value_name = "SETTING")]
    names: Vec<String>,
    /// Only settings that differ from their default
    #[arg(long)]
    changed: bool,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let of = args.resource.of();
    let (cluster_id, settings) = match of {
        Resource::Node(node) if session.has_admin().await => node_settings(session, node).await?,
        _ => {
            let mut kafka = session.verified_kafka().await?;
            let settings = of.read(&mut kafka).await?;
            (kafka.cluster_id, settings)
        }
    };
    let chosen = chosen(settings, args)?;
    if chosen.is_empty() {
        note("all settings have their default values");
    }

    Ok(render(&cluster_id, &of, chosen))
}

fn chosen(settings: Vec<Setting>, args: &Args) -> Result<Vec<Setting>, Failure> {
    let is_known = |name: &&String| settings.iter().any(|setting| setting.name == **name);
    if let Some(unknown) = args.names.iter().find(|name| !is_known(name)) {
        let message = format!("there is no setting {unknown:?}");
        return Err(Failure::new(chronik_admin::Code::NotFound, message)
            .hint("omit the name to list all settings"));
    }

    let is_wanted = |setting: &Setting| {
        let is_named = args.names.is_empty() || args.names.contains(&setting.name);
        let is_changed = !args.changed || setting.source != "default";
        is_named && is_changed
    };
    Ok(settings.into_iter().filter(is_wanted).collect())
}

/// Returns the whole configuration of a Chronik node. The Kafka protocol exposes only a part of it.
async fn node_settings(session: &Session, node: u64) -> Result<(String, Vec<Setting>), Failure> {
    let (_, view) = admin::view(session).await?;
    admin::find_node(&view, node)?;
    let call = |client: Client| async move {
        let request = NodeConfigRequest {
            node_id: Some(node),
        };
        client.with_timeout(client.node().config(request)).await
    };
    let (_, config) = session.query(call).await?;
    Ok((view.cluster_id, config.settings))
}
