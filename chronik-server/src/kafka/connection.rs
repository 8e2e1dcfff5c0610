//! One client connection: after its login, reads pipelined requests, and executes and answers them in order.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use chronik_security::tls::{TlsError, starts_tls_record};
use kafka_protocol::messages::ApiKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use crate::accept::{Activity, Busy};
use crate::auth::Unavailable;
use crate::telemetry::metrics::{Closing, Direction, Limit, Operation};

use super::admission::{Admission, Admitted};
use super::budget::STALL_TIMEOUT;
use super::codec::frame::{FrameError, FrameReader, RequestFrame, api_key};
use super::dispatch::{self, CloseReason, Outcome, Reply, RequestError};
use super::in_flight::InFlight;
use super::login::Login;
use super::outbox::Outbox;
use super::quota::{Gate, QuotaExceeded};
use super::request_context::{Client, RequestContext};
use super::request_order::{RequestOrder, may_overlap};
use super::unanswered::Unanswered;
use super::{CHECKS_PER_TIMEOUT, KafkaContext, stopped};

/// A longer SaslHandshake starts no re-authentication: it is kept outside the request budget until earlier requests end.
const HANDSHAKE_BYTES: usize = 4 << 10;
/// The highest `limits.max_request_bytes`. A greater length is the beginning of another protocol, such as HTTP.
const PLAUSIBLE_FRAME_BYTES: i64 = 1 << 30;

/// The limits of one connection.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of requests that were read and not yet responded to.
    pub in_flight: usize,
    /// Maximum bytes of completed responses queued for a slow reader; beyond that, no requests are completed or read.
    pub outbox_bytes: usize,
    /// How long a connection may stay idle with nothing in flight.
    pub idle_timeout: Duration,
    /// How long a client may go without accepting any byte of a response.
    pub write_timeout: Duration,
    /// How long requests in flight may take once the node stops.
    pub drain_timeout: Duration,
}

/// Why a connection ended, unless the client closed it.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error(transparent)]
    RequestFrame(#[from] FrameError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Reply(#[from] CloseReason),
    #[error("its unanswered requests hold memory that other requests wait for")]
    HoldsRequestMemory,
    #[error("its long polls or unread responses hold working memory that other requests wait for")]
    HoldsWorkingMemory,
    #[error("write: {0}")]
    Write(#[source] std::io::Error),
    #[error("{wait:?} took longer than {limit:?}")]
    Timeout { wait: Wait, limit: Duration },
    #[error("the client left during its login")]
    LeftDuringLogin,
    #[error("the node is shutting down")]
    Stopping,
    #[error("login refused: {0}")]
    LoginRefused(String),
    #[error(transparent)]
    AuthUnavailable(#[from] Unavailable),
    #[error("its user was deleted")]
    UserDeleted,
    #[error("its certificate is no longer trusted: {0}")]
    Untrusted(TlsError),
    #[error(transparent)]
    Quota(#[from] QuotaExceeded),
}

impl ConnectionError {
    /// The metrics label for this reason.
    pub(super) fn closing(&self) -> Closing {
        match self {
            ConnectionError::RequestFrame(FrameError::Io(_) | FrameError::Truncated)
            | ConnectionError::Write(_) => Closing::Network,
            ConnectionError::RequestFrame(FrameError::Stalled | FrameError::NoMemory)
            | ConnectionError::HoldsRequestMemory
            | ConnectionError::HoldsWorkingMemory => Closing::RequestMemory,
            ConnectionError::RequestFrame(
                FrameError::TooLarge { .. } | FrameError::TooSmall { .. },
            ) => Closing::Malformed,
            ConnectionError::Request(RequestError::NotServed { .. }) => Closing::Unsupported,
            ConnectionError::Request(RequestError::Header(_) | RequestError::Body { .. }) => {
                Closing::Malformed
            }
            ConnectionError::Request(
                RequestError::TooCostly { .. } | RequestError::NoWorkingMemory,
            )
            | ConnectionError::Reply(CloseReason::NoResponseMemory) => Closing::RequestCost,
            ConnectionError::Reply(CloseReason::FailedWithoutAck) => Closing::Unacknowledged,
            ConnectionError::Reply(CloseReason::StaleEndTxn) => Closing::StaleEndTxn,
            ConnectionError::Reply(CloseReason::Isolated | CloseReason::Starting) => {
                Closing::CutOff
            }
            ConnectionError::Reply(CloseReason::SessionExpired) => Closing::SessionExpired,
            ConnectionError::Reply(CloseReason::Unencodable(_) | CloseReason::NotAuthorized) => {
                Closing::Network
            }
            ConnectionError::Timeout { wait, .. } => wait.closing(),
            ConnectionError::LeftDuringLogin => Closing::Client,
            ConnectionError::Stopping => Closing::Stopping,
            ConnectionError::LoginRefused(_) => Closing::Unauthenticated,
            ConnectionError::AuthUnavailable(_) => Closing::AuthUnavailable,
            ConnectionError::UserDeleted | ConnectionError::Untrusted(_) => Closing::Revoked,
            ConnectionError::Quota(QuotaExceeded::Connections { .. }) => Closing::UserConnections,
            ConnectionError::Quota(QuotaExceeded::ProducerByteRate { .. }) => {
                Closing::ProducerQuota
            }
        }
    }

    /// The limit that has ended the connection, if one did.
    fn limit(&self) -> Option<Limit> {
        match self {
            ConnectionError::RequestFrame(FrameError::Stalled | FrameError::NoMemory)
            | ConnectionError::HoldsRequestMemory => Some(Limit::RequestMemory),
            ConnectionError::HoldsWorkingMemory
            | ConnectionError::Request(RequestError::NoWorkingMemory)
            | ConnectionError::Reply(CloseReason::NoResponseMemory) => Some(Limit::WorkingMemory),
            ConnectionError::Request(RequestError::TooCostly { .. }) => Some(Limit::RequestCost),
            ConnectionError::RequestFrame(FrameError::TooLarge { announced, .. })
                if *announced <= PLAUSIBLE_FRAME_BYTES && !self.is_tls_hello() =>
            {
                Some(Limit::RequestSize)
            }
            _ => None,
        }
    }

    /// Whether what was taken for the length of a frame is the beginning of a TLS record.
    pub(super) fn is_tls_hello(&self) -> bool {
        matches!(self, ConnectionError::RequestFrame(FrameError::TooLarge { announced, .. })
            if starts_tls_record(&(*announced as u32).to_be_bytes()))
    }
}

/// What a connection may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    Login,
    Idle,
    RequestFrame,
    ResponseWrite,
    Drain,
}

impl Wait {
    fn closing(self) -> Closing {
        match self {
            Wait::Login => Closing::Unauthenticated,
            Wait::Idle | Wait::RequestFrame => Closing::Idle,
            Wait::ResponseWrite => Closing::SlowReader,
            Wait::Drain => Closing::Stopping,
        }
    }

    /// The operation whose timeout metric is incremented; none for a connection that is not in use.
    fn operation(self) -> Option<Operation> {
        match self {
            Wait::Login | Wait::Idle => None,
            Wait::RequestFrame => Some(Operation::RequestRead),
            Wait::ResponseWrite => Some(Operation::ResponseWrite),
            Wait::Drain => Some(Operation::Drain),
        }
    }
}

/// Serves a connection until either side closes it, and returns which one did.
pub(super) async fn serve(
    kafka: Arc<KafkaContext>,
    (source, mut target): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    mut client: Client,
    activity: Activity,
    stopping: watch::Receiver<bool>,
) -> Result<Closing, ConnectionError> {
    let budget = kafka.memory().requests().clone();
    let mut reader = FrameReader::new(source, kafka.limits().frame.clone(), budget);
    let protocol = client.listener.settings().protocol;
    let mut session_expires_at = None;
    if protocol.has_sasl() {
        let login = Login::new(&kafka, &client, &mut reader, &mut target);
        let session = login.run(None, stopping.clone()).await?;
        (client.identity, session_expires_at) = (session.identity, session.expires_at);
        client.connected_at = Instant::now();
    }

    let _listed = kafka.traffic().register(
        &client.meter,
        client.identity.principal(),
        client.identity.address(),
    );
    let meter = client.meter.clone();
    let _admitted = kafka
        .quota_usage()
        .admit_user(client.identity.principal())
        .inspect_err(|_| meter.report_limit(Limit::MaxConnections))?;
    let _tracked = kafka
        .auth()
        .track_connection(&client.identity, protocol.has_tls());
    let user_deleted = kafka.auth().user_deleted(&client.identity);
    let mut state = ConnectionState::new(kafka, client, activity, session_expires_at);
    reader.set_budget(state.admission.user().requests().clone(), meter.clone());
    let throttle = state.gate.throttle().clone();
    let served = {
        let requests = pin!(serve_requests(
            &mut state,
            &mut reader,
            &mut target,
            &stopping
        ));
        tokio::select! {
            biased;
            () = user_deleted => Err(ConnectionError::UserDeleted),
            served = throttle.measure_task(requests) => served,
        }
    };
    if let Err(error) = &served
        && let Some(limit) = error.limit()
    {
        meter.report_limit(limit);
    }
    state.close();
    served
}

async fn serve_requests(
    state: &mut ConnectionState,
    reader: &mut FrameReader<impl AsyncRead + Unpin>,
    target: &mut (impl AsyncWrite + Unpin),
    stopping: &watch::Receiver<bool>,
) -> Result<Closing, ConnectionError> {
    let mut closing = Closing::Client;
    let mut timeout_check = check_every(state.kafka.limits().check_interval());
    let mut memory_check = check_every(STALL_TIMEOUT);
    let mut watched = stopping.clone();
    let mut stop = pin!(stopped(&mut watched));
    loop {
        // Requests that are already buffered need no I/O, so nothing else would let other connections take their turn.
        tokio::task::coop::consume_budget().await;

        tokio::select! {
            biased;
            outcome = state.in_flight.next(), if state.may_finish() => state.finish(outcome)?,
            written = state.outbox.write_some(target), if !state.outbox.is_empty() => {
                state.sent(written.map_err(ConnectionError::Write)?);
            }
            () = state.order.resume_reading(), if state.order.is_reading_paused() => {}
            admitted = state.admission.next(), if state.admission.is_pending() => state.begin(admitted?)?,
            frame = state.gate.next_frame(reader), if state.may_read() => match frame? {
                Some(frame) if state.renews_session(&frame) => state.handshake = Some(frame.bytes),
                Some(_) if state.session_expires_at.is_some_and(|at| at <= Instant::now()) => {
                    closing = Closing::SessionExpired;
                    timeout_check = state.no_more_requests();
                }
                Some(frame) => {
                    if !state.may_authorize && api_key(&frame.bytes) != Some(ApiKey::ApiVersions as i16) {
                        state.kafka.auth().await_catalog(&state.client.identity).await?;
                        state.may_authorize = true;
                    }
                    state.submit_in_turn(frame);
                }
                None => timeout_check = state.no_more_requests(),
            },
            () = &mut stop, if state.reading => timeout_check = state.no_more_requests(),
            _ = timeout_check.tick() => {
                // A client is not idle while its request arrives, or while the node does not read it.
                if reader.deadline().is_some() || reader.is_waiting_for_memory() || state.is_muted() {
                    state.active_at = Instant::now();
                }
                state.kafka.update_budget_metric();
                state.check_timeouts(reader.deadline())?;
            }
            _ = memory_check.tick(), if state.may_block_others() => {
                state.check_request_memory(reader.blocks_others())?;
            }
        }
        if !state.may_read() {
            reader.leave_memory_queue();
        }

        if state.is_done() {
            return Ok(if *stopping.borrow() {
                Closing::Stopping
            } else {
                closing
            });
        }

        if state.handshake.is_some() && state.has_responded_to_all() {
            let login = Login::new(&state.kafka, &state.client, reader, target);
            let session = login.run(state.handshake.take(), stopping.clone()).await?;
            // The principal is the same, but a new token may name other groups.
            Arc::make_mut(&mut state.client).identity = session.identity;
            state.session_expires_at = session.expires_at;
            state.active_at = Instant::now();
        }
    }
}

fn check_every(period: Duration) -> Interval {
    let mut timeout_check = interval(period);
    timeout_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timeout_check
}

/// The state of a connection between two events.
struct ConnectionState {
    kafka: Arc<KafkaContext>,
    client: Arc<Client>,
    activity: Activity,
    /// From its login on, or else its first request, a connection is not closed to make room for a new one.
    busy: Option<Busy>,
    /// Whether the node has the catalog that decides this client's requests.
    may_authorize: bool,
    /// After this time the client may only re-authenticate.
    session_expires_at: Option<Instant>,
    /// The beginning of a re-authentication, which waits until all earlier requests are answered.
    handshake: Option<BytesMut>,
    /// The request that starts when all earlier ones have completed. No other is read meanwhile.
    waiting: Option<RequestFrame>,
    gate: Gate,
    admission: Admission,
    in_flight: InFlight<Reply>,
    unanswered: Unanswered,
    outbox: Outbox,
    order: RequestOrder,
    reading: bool,
    active_at: Instant,
}

impl ConnectionState {
    fn new(
        kafka: Arc<KafkaContext>,
        client: Client,
        activity: Activity,
        session_expires_at: Option<Instant>,
    ) -> Self {
        let has_logged_in = client.listener.settings().protocol.has_sasl();
        let gate = Gate::new(
            kafka.quota_usage(),
            client.identity.principal().clone(),
            client.meter.clone(),
        );
        let memory = kafka.memory().of_user(&client.identity);
        ConnectionState {
            busy: if has_logged_in {
                Some(activity.mark_busy())
            } else {
                None
            },
            admission: Admission::new(
                kafka.clone(),
                memory,
                gate.throttle().clone(),
                client.meter.clone(),
            ),
            gate,
            kafka,
            client: Arc::new(client),
            activity,
            may_authorize: false,
            session_expires_at,
            handshake: None,
            waiting: None,
            in_flight: InFlight::new(),
            unanswered: Unanswered::default(),
            outbox: Outbox::new(),
            order: RequestOrder::new(),
            reading: true,
            active_at: Instant::now(),
        }
    }

    fn is_outbox_full(&self) -> bool {
        self.outbox.waiting_bytes() >= self.kafka.limits().connection.outbox_bytes
    }

    fn may_finish(&self) -> bool {
        !self.in_flight.is_empty() && !self.is_outbox_full()
    }

    fn may_read(&self) -> bool {
        self.reading
            && self.handshake.is_none()
            && self.waiting.is_none()
            && !self.admission.is_pending()
            && !self.order.is_reading_paused()
            && self.in_flight.len() < self.kafka.limits().connection.in_flight
            && !self.is_outbox_full()
    }

    fn is_muted(&self) -> bool {
        self.reading && self.gate.throttle().muted_for_ms() > 0
    }

    fn is_done(&self) -> bool {
        !self.reading && self.has_responded_to_all()
    }

    fn has_responded_to_all(&self) -> bool {
        !self.admission.is_pending() && self.in_flight.is_empty() && self.outbox.is_empty()
    }

    /// As in Kafka, only a session that has an end can be renewed.
    fn renews_session(&self, frame: &RequestFrame) -> bool {
        self.session_expires_at.is_some()
            && api_key(&frame.bytes) == Some(ApiKey::SaslHandshake as i16)
            && frame.bytes.len() <= HANDSHAKE_BYTES
    }

    /// A request waits for its turn before it is admitted, so that it holds no working memory behind a long poll.
    fn submit_in_turn(&mut self, frame: RequestFrame) {
        let api = api_key(&frame.bytes).and_then(|key| ApiKey::try_from(key).ok());
        if let Some(api) = api
            && let Some(running) = self.unanswered.running_api()
            && !may_overlap(running, api)
        {
            self.unanswered.push(api, frame.bytes.len(), Instant::now());
            self.waiting = Some(frame);
        } else {
            self.admission.submit(frame);
        }
    }

    fn begin(&mut self, admitted: Admitted) -> Result<(), ConnectionError> {
        self.active_at = Instant::now();
        let metrics = &self.kafka.metrics().kafka;
        let len = admitted.frame_bytes;
        metrics.bytes.at(Direction::In).add(len as u64);

        let (header, body) = admitted.request.into_parts();
        self.busy.get_or_insert_with(|| self.activity.mark_busy());
        self.unanswered
            .push(body.api(), admitted.memory.frame_bytes(), self.active_at);
        self.kafka.update_budget_metric();
        let client_id = header.client_id.as_deref().unwrap_or_default();
        self.client.meter.count_request(client_id);
        self.gate.set_client_id(client_id);
        if body.api() == ApiKey::Produce {
            self.gate.admit_produce(len)?;
        }

        metrics.requests_in_flight.add(1);
        let context = RequestContext::new(
            self.kafka.clone(),
            self.client.clone(),
            self.gate.throttle().clone(),
            body.api(),
            header,
            admitted.arrived_at,
            admitted.memory,
        );
        let is_heavy = context.charge().is_heavy();
        let span = context.span().clone();
        let mut reply = dispatch::start(context, body, &mut self.order, self.session_expires_at);
        if span.is_sampled() {
            reply = Box::pin(span.run(reply));
        }
        if is_heavy {
            reply = self.admission.move_off_io_thread(reply, &mut self.order);
        }

        self.in_flight.push(reply);
        Ok(())
    }

    fn finish(&mut self, outcome: Outcome) -> Result<(), ConnectionError> {
        self.unanswered.pop();
        match outcome {
            Outcome::Respond(response) => self.outbox.push(response),
            Outcome::Silent => {}
            Outcome::Close(reason) => return Err(reason.into()),
        }

        if self.in_flight.is_empty()
            && let Some(frame) = self.waiting.take()
        {
            // It is counted again when it begins.
            self.unanswered.pop();
            self.active_at = Instant::now();
            self.admission.submit(frame);
        }
        Ok(())
    }

    /// Drops the requests in flight, except for commits of offsets. The coordinator writes those anyway, so they keep their
    /// memory until it has. A client could otherwise queue writes without a bound by resetting its connections.
    fn close(&mut self) {
        let mut in_flight = std::mem::replace(&mut self.in_flight, InFlight::new());
        let api = self.unanswered.running_api();
        if matches!(api, Some(ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit)) {
            tokio::spawn(async move {
                while !in_flight.is_empty() {
                    in_flight.next().await;
                }
            });
        }
    }

    fn sent(&mut self, count_bytes: usize) {
        self.active_at = Instant::now();
        let bytes = &self.kafka.metrics().kafka.bytes;
        bytes.at(Direction::Out).add(count_bytes as u64);
    }

    /// From now on the periodic check enforces the drain timeout on requests in flight.
    fn no_more_requests(&mut self) -> Interval {
        self.reading = false;
        self.active_at = Instant::now();
        check_every(self.kafka.limits().connection.drain_timeout / CHECKS_PER_TIMEOUT)
    }

    /// Checks all timeouts; runs a few times per timeout instead of using a timer per event.
    fn check_timeouts(&self, frame_deadline: Option<Instant>) -> Result<(), ConnectionError> {
        let now = Instant::now();
        let limits = self.kafka.limits();
        let has_passed = |since: Instant, limit: Duration| now - since > limit;
        let ConnectionLimits {
            write_timeout,
            drain_timeout,
            idle_timeout,
            ..
        } = limits.connection;

        if !self.outbox.is_empty() && has_passed(self.outbox.progress_at(), write_timeout) {
            return Err(self.timed_out(Wait::ResponseWrite, write_timeout));
        }
        if !self.reading && has_passed(self.active_at, drain_timeout) {
            return Err(self.timed_out(Wait::Drain, drain_timeout));
        }
        if frame_deadline.is_some_and(|deadline| now > deadline) {
            return Err(self.timed_out(Wait::RequestFrame, limits.frame.arrival_timeout));
        }
        if self.in_flight.is_empty() && has_passed(self.active_at, idle_timeout) {
            return Err(self.timed_out(Wait::Idle, idle_timeout));
        }
        Ok(())
    }

    fn may_block_others(&self) -> bool {
        self.unanswered.needs_checking()
            || !self.outbox.is_empty()
            || self.admission.holds_shared_memory()
    }

    /// While the outbox is full the reader is not polled, so it cannot notice a stalled frame itself.
    fn check_request_memory(&mut self, frame_blocks_others: bool) -> Result<(), ConnectionError> {
        let is_full = self.is_outbox_full();
        let requests_block_others = self
            .unanswered
            .blocks_others(self.admission.user().requests(), is_full);
        if requests_block_others || (is_full && frame_blocks_others) {
            return Err(ConnectionError::HoldsRequestMemory);
        }

        let client_sets_pace = !self.outbox.is_empty() || self.unanswered.has_long_poll();
        if client_sets_pace && self.admission.blocks_others() {
            return Err(ConnectionError::HoldsWorkingMemory);
        }
        Ok(())
    }

    fn timed_out(&self, wait: Wait, limit: Duration) -> ConnectionError {
        if let Some(operation) = wait.operation() {
            self.kafka.metrics().io.timeouts.at(operation).increment();
        }
        ConnectionError::Timeout { wait, limit }
    }
}
