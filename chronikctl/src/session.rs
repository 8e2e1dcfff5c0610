//! One command's session with a cluster: finds a responsive node and checks the cluster ID.

use std::future::Future;

use chronik_admin::client::{self, Client};
use chronik_admin::{AdminError, Code};

use crate::config::{self, Settings};
use crate::context::Kind;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::mutate::Dashboard;

/// Settings, and access to the cluster.
pub(crate) struct Session {
    pub(crate) settings: Settings,
    /// Set if the command is an action of the dashboard.
    pub(crate) dashboard: Option<Dashboard>,
}

impl Session {
    pub(crate) fn new(settings: Settings) -> Session {
        Session {
            settings,
            dashboard: None,
        }
    }

    /// Queries the context's nodes until one responds; an unreachable node adds little delay if others are up.
    pub(crate) async fn query<T, F>(
        &self,
        request: impl Fn(Client) -> F,
    ) -> Result<(Client, T), Failure>
    where
        F: Future<Output = Result<T, AdminError>>,
    {
        let context = &self.settings.context;
        if context.kind == Kind::Kafka {
            let message = format!(
                "context {} has no admin API: its type is kafka",
                context.name
            );
            return Err(
                Failure::usage(message).hint("chronikctl context add NAME --admin HOST:PORT")
            );
        }
        let response = client::first_response(
            &context.admin,
            self.settings.timeouts,
            &Default::default(),
            request,
        )
        .await;
        response.map_err(|errors| combine(errors, &context.admin))
    }

    /// Rejects a response from a cluster other than the context's, and pins the cluster ID on first contact.
    pub(crate) fn check_cluster(&self, cluster_id: &str) -> Result<(), Failure> {
        let context = &self.settings.context;
        match &context.cluster_id {
            Some(pinned) if pinned != cluster_id && !cluster_id.is_empty() => {
                let name = &context.name;
                let message = format!(
                    "context {name} is for cluster {pinned}, but its address belongs to cluster {cluster_id}"
                );
                Err(Failure::new(Code::WrongCluster, message)
                    .hint(format!("chronikctl context show {name}")))
            }
            None if !context.is_ad_hoc && !cluster_id.is_empty() => self.pin(cluster_id),
            _ => Ok(()),
        }
    }

    /// Connects a Kafka client to the context's addresses, or to the Kafka listeners that the admin API reports.
    pub(crate) async fn kafka(&self) -> Result<Kafka, Failure> {
        let context = &self.settings.context;
        let bootstrap = match context.bootstrap.is_empty() {
            false => context.bootstrap.clone(),
            true => {
                let view = |client: Client| async move {
                    let mut cluster = client.cluster();
                    let call = cluster.view(chronik_admin::v1::ClusterViewRequest {});
                    client.with_timeout(call).await
                };
                let response = self.query(view).await;
                let (_, view) = response.map_err(|failure| self.name_context(failure))?;
                let nodes = view.nodes.into_iter().filter(|node| node.reachable);
                nodes.map(|node| node.kafka_address).collect()
            }
        };
        let connected = Kafka::connect(&bootstrap, self.settings.timeouts).await;
        connected.map_err(|failure| self.name_context(failure))
    }

    /// Connects a Kafka client and checks that the cluster is the context's.
    pub(crate) async fn verified_kafka(&self) -> Result<Kafka, Failure> {
        let kafka = self.kafka().await?;
        self.check_cluster(&kafka.cluster_id)?;
        Ok(kafka)
    }

    /// Says which context supplied the addresses that did not respond.
    fn name_context(&self, mut failure: Failure) -> Failure {
        let (context, error) = (&self.settings.context, &mut failure.error);
        if !context.is_ad_hoc && matches!(error.code, Code::Unreachable | Code::Deadline) {
            error.message = format!("context {}: {}", context.name, error.message);
            error.hint = self.settings.with_cluster_flags(&error.hint);
        }
        failure
    }

    fn pin(&self, cluster_id: &str) -> Result<(), Failure> {
        let file = &self.settings.paths.contexts;
        let mut contexts = config::read_contexts(file)?;
        match contexts.contexts.get_mut(&self.settings.context.name) {
            Some(context) if context.cluster_id.is_none() => {
                context.cluster_id = Some(cluster_id.to_owned());
                contexts.write(file)
            }
            _ => Ok(()),
        }
    }
}

/// Combines the errors of all nodes into one failure.
fn combine(mut errors: Vec<AdminError>, addresses: &[String]) -> Failure {
    let hint = "check that the cluster is running and the addresses in chronikctl context show; chronikctl cluster up starts a local cluster";
    match errors.len() {
        0 => Failure::usage("the context has no admin address").hint("chronikctl context show"),
        1 => {
            let mut only = errors.remove(0);
            if only.hint.is_empty() && only.retryable {
                only.hint = hint.to_owned();
            }
            only.into()
        }
        _ => {
            // An error from a node that responds, even if only that it is not ready, is more informative than an
            // unreachable one.
            let index = errors
                .iter()
                .position(|error| error.code != Code::Unreachable);
            let code = index.map_or(Code::Unreachable, |index| errors[index].code);
            let messages: Vec<&str> = errors.iter().map(|error| error.message.as_str()).collect();
            let count = addresses.len();
            let message = format!(
                "the request failed on all {count} nodes: {}",
                messages.join("; ")
            );
            Failure::new(code, message).hint(hint)
        }
    }
}
