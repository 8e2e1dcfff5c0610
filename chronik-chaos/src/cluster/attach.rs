//! Finds a deployed cluster from its inventory: its id, its members and its admin API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::ToSocketAddrs;

use chronik_admin::ADMIN_ADDRESS_TAG;
use chronik_client::Metadata;
use chronik_context::{Access, Context, ContextFile, Login, contexts_path, is_loopback};
use serde::{Deserialize, Serialize};

use super::admin::{AdminEndpoint, read_cluster_id};
use super::{HealthSource, Inventory, Node};
use crate::kafka::{AdminClient, Endpoint, User};

/// Any node answers for the whole cluster, so a few admin ports are enough.
const ADMIN_PORTS_MAX: usize = 3;

/// A deployed cluster as it was found. Every later connection must lead to the same cluster id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attachment {
    pub(crate) inventory: Inventory,
    pub(crate) cluster_id: String,
    pub(crate) is_chronik: bool,
    /// Ordered by id.
    pub(crate) brokers: Vec<Member>,
}

/// A broker of the cluster. One that is down may be missing from Metadata, and then has no address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) id: i32,
    /// The cluster may remember this even for a broker that is down.
    pub(crate) host: Option<String>,
    /// `HOST:PORT`.
    pub(crate) address: Option<String>,
}

/// Why attaching to a cluster failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    #[error(transparent)]
    Context(#[from] chronik_context::Error),
    #[error("name the cluster either by a context, or by an address and its client properties")]
    Ambiguous,
    #[error("{0}")]
    Unreachable(String),
    #[error("the addresses lead to different clusters: {0}; correct them")]
    SeveralClusters(String),
    #[error("the address of node {0} cannot be resolved on this machine")]
    Unresolved(i32),
    #[error("cannot start the thread that renews the token")]
    Thread(#[source] std::io::Error),
}

impl Attachment {
    pub(crate) fn discover(inventory: &Inventory) -> Result<Attachment, AttachError> {
        let context = read_context(inventory)?;
        let user = log_in(&context.access)?;

        let mut found: Option<Attachment> = None;
        let mut problems = Vec::new();
        for address in &context.bootstrap {
            let described = match describe(inventory, &user.at(address), found.is_none()) {
                Ok(described) => described,
                Err(problem) => {
                    problems.push(problem);
                    continue;
                }
            };

            if context.start_command().is_some() {
                // The remedy for a local cluster is to start it, also if only one of its ports has been taken.
                context.check_cluster(&described.cluster_id, &contexts_path())?;
            }

            let cluster_id = described.cluster_id.clone();
            let first = found.get_or_insert(described);
            if first.cluster_id != cluster_id {
                return Err(AttachError::SeveralClusters(format!(
                    "{address} belongs to {cluster_id}, and an earlier one to {}",
                    first.cluster_id
                )));
            }
        }

        let attachment = found.ok_or_else(|| describe_outage(&context, &problems))?;
        context.check_cluster(&attachment.cluster_id, &contexts_path())?;
        Ok(attachment)
    }

    /// The context or the addresses, as the user gave them.
    pub(crate) fn name(&self) -> &str {
        self.inventory
            .context
            .as_deref()
            .unwrap_or(&self.inventory.bootstrap)
    }

    /// The named context, or one that stands for the inventory's own address and credentials.
    pub(crate) fn context(&self) -> Result<Context, AttachError> {
        read_context(&self.inventory)
    }

    /// Returns the user of a run, who refuses every broker of another cluster.
    pub(crate) fn log_in(&self) -> Result<User, AttachError> {
        Ok(log_in(&self.context()?.access)?.pinned_to(&self.cluster_id))
    }

    /// The Kafka listeners of the members that have an address, by broker id.
    pub(crate) fn endpoints(&self, user: &User) -> BTreeMap<i32, Endpoint> {
        self.brokers
            .iter()
            .filter_map(|member| Some((member.id, user.at(member.address.as_ref()?))))
            .collect()
    }

    /// Returns the admin ports of Chronik that answer with this cluster's id.
    pub(crate) fn find_admin_ports(&self, user: &User) -> Result<HealthSource, AttachError> {
        let context = self.context()?;
        if !self.is_chronik || context.is_admin_off {
            return Ok(HealthSource::default());
        }

        // Without TLS the admin port would ignore the user's login, so then it must be named to be used.
        let credentials = user.credentials();
        let may_discover = credentials.sasl.is_none() || credentials.tls.is_some();
        let mut addresses = context.admin.clone();
        if addresses.is_empty() && may_discover {
            let endpoints = self.endpoints(user);
            addresses.extend(
                endpoints
                    .values()
                    .take(ADMIN_PORTS_MAX)
                    .filter_map(read_admin_address),
            );
        }

        let connector = user.admin_connector();
        let ports = addresses
            .iter()
            .filter_map(|address| AdminEndpoint::named(address, &connector))
            .filter(|admin| read_cluster_id(admin).as_ref() == Some(&self.cluster_id));
        Ok(HealthSource::new(ports.collect(), Some(user.clone())))
    }

    /// Numbers the members from 1, in the order of their ids.
    pub(super) fn nodes(&self, user: &User) -> Result<Vec<Node>, AttachError> {
        let mut nodes = Vec::new();
        for (number, member) in (1..).zip(&self.brokers) {
            let host = member.host.as_deref().unwrap_or_default();
            let address = member.address.as_deref().unwrap_or_default();
            let resolved = address
                .to_socket_addrs()
                .ok()
                .and_then(|mut all| all.next());
            let resolved = resolved.ok_or(AttachError::Unresolved(member.id))?;
            nodes.push(Node::external(
                number,
                member.id,
                resolved,
                user.at(address),
                &self.inventory,
                host,
            ));
        }
        Ok(nodes)
    }
}

fn describe_outage(context: &Context, problems: &[String]) -> AttachError {
    let advice = match context.start_command() {
        Some(command) => format!("next: {command}"),
        None if context.is_ad_hoc => {
            "check that it is running; a secured cluster needs a context or --client-config"
                .to_owned()
        }
        None => format!("next: chronikctl context validate -c {}", context.name),
    };
    AttachError::Unreachable(format!(
        "no broker responds ({}); {advice}",
        problems.join("; ")
    ))
}

pub(crate) fn read_context(inventory: &Inventory) -> Result<Context, AttachError> {
    let has_address = !inventory.bootstrap.is_empty();
    match &inventory.context {
        Some(name) if !has_address && inventory.client_config.is_none() => {
            let context = ContextFile::read(&contexts_path())?.get(name)?;
            if context.bootstrap.is_empty() {
                return Err(AttachError::Unreachable(format!(
                    "context {name} has no Kafka address; repeat `chronikctl context add {name}` with -b HOST:PORT"
                )));
            }
            Ok(context)
        }
        None if has_address => Ok(Context {
            bootstrap: inventory
                .bootstrap
                .split(',')
                .map(|address| address.trim().to_owned())
                .collect(),
            access: Access {
                command_config: inventory
                    .client_config
                    .as_ref()
                    .map(|path| path.display().to_string()),
                ..Access::default()
            },
            is_ad_hoc: true,
            ..Context::named(&inventory.bootstrap)
        }),
        _ => Err(AttachError::Ambiguous),
    }
}

/// Returns a user whose token, if it has one, is renewed in the background.
pub(crate) fn log_in(access: &Access) -> Result<User, AttachError> {
    let user = User::with_login(&Login::new(access.clone()))?;
    user.renew_token_from(access.clone())
        .map_err(AttachError::Thread)?;
    Ok(user)
}

/// Asks one broker. Only `with_dead_members` reads the replica lists and the quorum, which still name a dead broker.
fn describe(
    inventory: &Inventory,
    endpoint: &Endpoint,
    with_dead_members: bool,
) -> Result<Attachment, String> {
    let mut client = AdminClient::connect(endpoint)?;
    let topics: Option<&[String]> = if with_dead_members { None } else { Some(&[]) };
    let response = client.metadata(topics)?;
    let cluster_id = response
        .cluster_id
        .as_deref()
        .unwrap_or_default()
        .to_owned();
    if cluster_id.is_empty() {
        return Err(format!("{} has not joined a cluster", endpoint.address));
    }

    let metadata = Metadata::from(response);
    let mut ids: BTreeSet<i32> = metadata.brokers.iter().map(|broker| broker.id).collect();
    for partition in metadata.topics.iter().flat_map(|topic| &topic.partitions) {
        ids.extend(&partition.replicas);
    }

    // A controller of Kafka need not be a broker, so its host does not make it a member.
    let mut hosts = BTreeMap::new();
    if with_dead_members {
        hosts = client.list_quorum_hosts();
        if client.is_chronik() {
            ids.extend(hosts.keys());
        }
        hosts.extend(client.list_registered_hosts());
    }

    let brokers = ids.into_iter().map(|id| {
        let listed = metadata.brokers.iter().find(|broker| broker.id == id);
        Member {
            id,
            host: listed
                .map(|broker| broker.host.clone())
                .or_else(|| hosts.get(&id).cloned()),
            address: listed.map(|broker| broker.endpoint()),
        }
    });
    Ok(Attachment {
        inventory: inventory.clone(),
        cluster_id,
        is_chronik: client.is_chronik(),
        brokers: brokers.collect(),
    })
}

fn read_admin_address(endpoint: &Endpoint) -> Option<String> {
    let response = AdminClient::connect(endpoint)
        .ok()?
        .metadata(Some(&[]))
        .ok()?;
    let field = response.unknown_tagged_fields.get(&ADMIN_ADDRESS_TAG)?;
    let address = String::from_utf8(field.to_vec()).ok()?;

    // On this machine such an address belongs to another program, which must not get the credentials.
    if is_loopback(&address) && !is_loopback(&endpoint.address) {
        return None;
    }
    Some(address)
}
