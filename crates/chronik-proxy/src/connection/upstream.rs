//! Writes to the broker: the client's requests, and between them the proxy's own.

use std::time::Instant;

use bytes::Bytes;
use chronik_client::{Login, text};
use chronik_security::tls::AsyncStream;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId, LeaveGroupRequest};
use kafka_protocol::protocol::Request;
use tokio::io::WriteHalf;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Context;
use super::responses::Pending;
use crate::brokers::{CLIENT_ID, METADATA_VERSION, cluster_request};
use crate::failure::Failure;
use crate::frame::write_frame;
use crate::limits::FRAME_TIMEOUT;
use crate::message::{check_correlation, decode_response, encode_request};
use crate::request::Member;

/// Responses are matched by their order, so it does no harm if the client uses the same id.
const CORRELATION_ID: i32 = 0;
/// Supported since Kafka 2.4.
const LEAVE_GROUP_VERSION: i16 = 3;
/// The member epoch with which ConsumerGroupHeartbeat leaves a group.
const LEAVE_EPOCH: i32 = -1;

pub(super) struct Upstream<'a> {
    broker: WriteHalf<AsyncStream>,
    address: String,
    queue: mpsc::Sender<Pending>,
    context: &'a Context,
    next_login: Option<Instant>,
    is_cluster_checked: bool,
}

impl<'a> Upstream<'a> {
    pub(super) fn new(
        broker: WriteHalf<AsyncStream>,
        address: String,
        queue: mpsc::Sender<Pending>,
        context: &'a Context,
    ) -> Self {
        Self {
            broker,
            address,
            queue,
            context,
            next_login: Some(Instant::now()),
            is_cluster_checked: false,
        }
    }

    /// Queues what is to be done with the responses, and then writes the frames.
    pub(super) async fn send(&mut self, pending: Pending, frames: &[Bytes]) -> Result<(), Failure> {
        self.queue
            .send(pending)
            .await
            .map_err(|_| Failure::Closed)?;
        for frame in frames {
            write_frame(&mut self.broker, frame).await?;
        }
        Ok(())
    }

    /// Waits until every request so far was answered.
    pub(super) async fn drain(&mut self) -> Result<(), Failure> {
        let (sender, reached) = oneshot::channel();
        self.send(Pending::Barrier(sender), &[]).await?;
        reached.await.map_err(|_| Failure::Closed)
    }

    /// Sends a frame, and returns the response instead of passing it to the client.
    pub(super) async fn round_trip(&mut self, frame: Bytes) -> Result<Bytes, Failure> {
        self.drain().await?;
        let (sender, response) = oneshot::channel();
        self.send(Pending::Own(sender), &[frame]).await?;
        match timeout(FRAME_TIMEOUT, response).await {
            Ok(response) => response.map_err(|_| Failure::Closed),
            Err(_) => Err(Failure::Problem(format!(
                "the broker at {} does not answer",
                self.address
            ))),
        }
    }

    async fn call<R: Request>(&mut self, version: i16, request: R) -> Result<R::Response, Failure> {
        let frame = encode_request(&request, version, CORRELATION_ID, CLIENT_ID)?;
        let response = self.round_trip(frame).await?;
        check_correlation(&response, CORRELATION_ID)?;
        Ok(decode_response(&response, version)?.message)
    }

    /// Logs in before the first request, and again with fresh credentials when the session nears its end.
    pub(super) async fn log_in_if_due(&mut self) -> Result<(), Failure> {
        if self
            .next_login
            .take_if(|at| *at <= Instant::now())
            .is_none()
        {
            return Ok(());
        }
        let connector = self.context.brokers.load_connector().await?;
        let Some(sasl) = &connector.credentials().sasl else {
            return Ok(());
        };

        let mut login = Login::start(sasl, connector.sasl_extensions())?;
        let response = self.call(Login::VERSION, login.handshake()).await?;
        login.accept_handshake(&response)?;
        while let Some(request) = login.next_request() {
            let response = self.call(Login::VERSION, request).await?;
            login.accept(&response)?;
        }

        self.next_login = login.renewal();
        Ok(())
    }

    /// Checks, once for the connection, that the broker belongs to the expected cluster.
    pub(super) async fn check_cluster(&mut self) -> Result<(), Failure> {
        if self.is_cluster_checked {
            return Ok(());
        }

        let metadata = match self.call(METADATA_VERSION, cluster_request()).await {
            Err(Failure::Closed) if self.context.brokers.is_sasl_passthrough() => {
                return Err(Failure::Problem(format!(
                    "the broker at {} closed a new connection; with --sasl passthrough, the application must log in itself",
                    self.address
                )));
            }
            result => result?,
        };
        self.context
            .brokers
            .check_cluster(&self.address, &metadata)?;
        self.is_cluster_checked = true;
        Ok(())
    }

    /// Leaves the group in a member's name, which to the member looks like an expired session. Returns whether the
    /// coordinator removed it.
    pub(super) async fn leave_group(&mut self, member: Member<'_>) -> Result<bool, Failure> {
        let group = GroupId(text(member.group));
        if let Some(version) = self.context.shared.heartbeat_version(member) {
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group)
                .with_member_id(text(member.id))
                .with_member_epoch(LEAVE_EPOCH);
            return Ok(self.call(version, request).await?.error_code == 0);
        }

        let identity = MemberIdentity::default().with_member_id(text(member.id));
        let request = LeaveGroupRequest::default()
            .with_group_id(group)
            .with_members(vec![identity]);
        let response = self.call(LEAVE_GROUP_VERSION, request).await?;
        Ok(
            response.error_code == 0
                && response.members.iter().all(|member| member.error_code == 0),
        )
    }
}
