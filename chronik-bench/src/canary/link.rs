//! The connection of one probe, which is opened again after an error and when the probe turns to another node.

use std::time::{Duration, Instant};

use chronik_client::{ClientError, Metadata, Versioned, first_entry, metadata_request};
use kafka_protocol::ResponseError;

use super::probe::Attempt;
use super::shared::Shared;
use super::topology::NodeView;

const CLIENT_ID: &str = "chronik-canary";
/// How long refused credentials are not sent again. Nodes limit the failed logins of an address.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the node responded with {0}")]
    Rejected(ResponseError),
    #[error("the other nodes do not list it in Metadata")]
    NotListed,
    #[error("none of its replicas of the canary's topic is in sync")]
    OutOfSync,
    #[error("the partition has no leader")]
    NoLeader,
    #[error("no node responds at its advertised address")]
    NoNode,
    #[error("the acknowledged record cannot be read")]
    NotReadable,
    #[error("cannot {action} the canary's topic: {error} {message}")]
    Setup {
        action: &'static str,
        error: ResponseError,
        message: String,
    },
}

pub(super) struct Link<'a> {
    shared: &'a Shared,
    open: Option<chronik_client::Link<&'a Shared>>,
    refusal: Option<Refusal>,
}

struct Refusal {
    address: String,
    at: Instant,
    reason: String,
}

pub(super) fn check_code(error_code: i16) -> Result<(), ProbeError> {
    match ResponseError::try_from_code(error_code) {
        Some(error) => Err(ProbeError::Rejected(error)),
        None => Ok(()),
    }
}

impl<'a> Link<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            open: None,
            refusal: None,
        }
    }

    pub(super) fn call<R: Versioned>(
        &mut self,
        address: &str,
        request: &R,
        attempt: Attempt,
    ) -> Result<R::Response, ProbeError> {
        let mut open = match self.open.take() {
            Some(open) if open.address() == address => open,
            _ => self.connect(address, attempt)?,
        };

        let response = open.send(request, attempt.remaining())?;
        self.open = Some(open);
        Ok(response)
    }

    /// Asks a node for the brokers and the canary's topic.
    pub(super) fn fetch_view(
        &mut self,
        address: &str,
        attempt: Attempt,
    ) -> Result<NodeView, ProbeError> {
        let topics = [self.shared.settings().topic.as_str()];
        let response = self.call(address, &metadata_request(Some(&topics[..])), attempt)?;
        let mut topic_id = response
            .topics
            .first()
            .map(|topic| topic.topic_id.as_u128());
        let racks = response
            .brokers
            .iter()
            .filter_map(|broker| Some((broker.node_id.0, broker.rack.as_ref()?.to_string())))
            .collect();
        let metadata = Metadata::from(response);
        let topic = first_entry(metadata.topics)?;

        if topic.error == ResponseError::UnknownTopicOrPartition.code() {
            topic_id = None;
        } else {
            check_code(topic.error)?;
        }
        Ok(NodeView {
            addresses: metadata
                .brokers
                .iter()
                .map(|broker| (broker.id, broker.endpoint()))
                .collect(),
            racks,
            controller: metadata.controller,
            topic_id,
            partitions: topic.partitions,
        })
    }

    fn connect(
        &mut self,
        address: &str,
        attempt: Attempt,
    ) -> Result<chronik_client::Link<&'a Shared>, ClientError> {
        if let Some(refusal) = &self.refusal
            && refusal.address == address
            && refusal.at.elapsed() < REFUSAL_PAUSE
        {
            return Err(ClientError::Authentication(refusal.reason.clone()));
        }

        let mut link =
            chronik_client::Link::new(self.shared, CLIENT_ID, address, attempt.remaining());
        let connected = link.connect();
        if let Err(ClientError::Authentication(reason)) = &connected {
            self.refusal = Some(Refusal {
                address: address.to_owned(),
                at: Instant::now(),
                reason: reason.clone(),
            });
        }
        connected.map(|()| link)
    }
}
