//! The direction from the client to the broker.

use chronik_security::tls::AsyncStream;
use kafka_protocol::messages::{ApiKey, SaslHandshakeRequest};
use tokio::io::{BufReader, ReadHalf};
use tokio::time::Instant;

use super::Context;
use super::link::{Link, State};
use super::responses::Pending;
use super::upstream::Upstream;
use crate::exchange::Exchange;
use crate::failure::Failure;
use crate::message::{RequestBody, decode_request};
use crate::request::{FetchSession, Member, Request, printable};
use crate::{Fault, RuleId, events, rewrite};

pub(super) struct Requests<'a> {
    client: BufReader<ReadHalf<AsyncStream>>,
    upstream: Upstream<'a>,
    link: &'a Link<'a>,
    context: &'a Context,
    session: FetchSession,
    is_announced: bool,
    /// The blackhole that swallowed a request. Later requests are observed, but not forwarded.
    cut_off_by: Option<RuleId>,
    /// The group member that last used this connection.
    membership: Option<Membership>,
}

struct Membership {
    group: String,
    id: String,
}

impl<'a> Requests<'a> {
    pub(super) fn new(
        client: BufReader<ReadHalf<AsyncStream>>,
        upstream: Upstream<'a>,
        link: &'a Link<'a>,
        context: &'a Context,
    ) -> Self {
        Self {
            client,
            upstream,
            link,
            context,
            session: FetchSession::default(),
            is_announced: false,
            cut_off_by: None,
            membership: None,
        }
    }

    pub(super) async fn run(mut self) {
        let earlier_kills = self.context.shared.rules().kills();
        loop {
            let result = self.handle_next().await;
            if self.link.report(result).is_err() {
                break;
            }
        }
        self.link.close(None);

        // The session of a killed member would time out. Ending it now spares the restarted application that wait.
        let was_killed = self.context.shared.rules().kills() > earlier_kills;
        if was_killed && let Some(Membership { group, id }) = &self.membership {
            _ = self.upstream.leave_group(Member { group, id }).await;
        }
    }

    fn remember_membership(&mut self, request: &Request) {
        let member = match &request.body {
            RequestBody::SyncGroup(sync) => Some(Member {
                group: &sync.group_id,
                id: &sync.member_id,
            }),
            _ => request.member(),
        };
        if let Some(member) = member {
            self.membership = Some(Membership {
                group: printable(member.group),
                id: printable(member.id),
            });
        }
    }

    async fn handle_next(&mut self) -> Result<(), Failure> {
        let shared = &self.context.shared;
        let frame = self.context.requests.read(&mut self.client).await?;
        let request = Request::decode(frame, &mut self.link.origin(), &mut self.session, shared)?;
        let api = request.api;
        let is_negotiation = api.is_any(&[ApiKey::ApiVersions]);
        let is_too_new = is_negotiation && matches!(request.body, RequestBody::Opaque);
        if !self.is_announced && !is_too_new {
            self.is_announced = true;
            shared.emit(&request.origin, None, events::describe_client(&request));
        }
        if let Some(event) = events::describe_join(&request) {
            shared.emit(&request.origin, None, event);
        }
        self.remember_membership(&request);

        let exchange = Box::new(Exchange::new(request, shared.clone())?);
        let state = self.link.refresh_state();
        if state != State::Open || self.cut_off_by.is_some() {
            exchange.interrupt(self.cut_off_by.or(state.rule()));
            return Ok(());
        }

        if is_too_new {
            let refusal = rewrite::refuse_api_versions(exchange.request().correlation_id)?;
            return self.upstream.send(Pending::Ready(refusal), &[]).await;
        }
        if api.is_sasl() {
            return self.relay_login(exchange).await;
        }
        self.upstream.log_in_if_due().await?;
        // ApiVersions precedes the client's own login, without which the broker does not tell its cluster.
        if !is_negotiation {
            self.upstream.check_cluster().await?;
        }
        self.forward(exchange).await
    }

    async fn forward(&mut self, mut exchange: Box<Exchange>) -> Result<(), Failure> {
        let frames = exchange.plan()?;
        let fault = exchange.fault();
        if fault == Some(Fault::Blackhole) {
            self.cut_off_by = exchange.rule();
            return Ok(());
        }
        if let Some(Fault::Rebalance { .. }) = fault
            && let Some(member) = exchange.request().member()
            && self.upstream.leave_group(member).await?
        {
            exchange.confirm_fault();
        }

        let may_close = exchange.closes_connection() || fault == Some(Fault::LoseResponse);
        let responses = if exchange.request().expects_response() {
            frames.len()
        } else {
            0
        };
        let pending = Pending::Exchange {
            exchange,
            responses,
            sent: Instant::now(),
        };
        self.upstream.send(pending, &frames).await?;

        // The requests behind this one must not reach the broker if the connection ends here.
        if may_close {
            self.upstream.drain().await?;
        }
        if let Some(Fault::Throttle { time }) = fault {
            self.upstream.drain().await?;
            self.link.pause_until(Instant::now() + time).await;
        }
        Ok(())
    }

    async fn relay_login(&mut self, exchange: Box<Exchange>) -> Result<(), Failure> {
        if !self.context.brokers.is_sasl_passthrough() {
            return Err(Failure::Problem("a client tried to log in; turn off SASL in the application, or use --sasl passthrough".to_owned()));
        }

        let bare_tokens = count_bare_tokens(exchange.request())?;
        self.forward(exchange).await?;
        for _ in 0..bare_tokens {
            let token = self.context.requests.read(&mut self.client).await?;
            let reply = self.upstream.round_trip(token).await?;
            self.upstream.send(Pending::Ready(reply), &[]).await?;
        }
        Ok(())
    }
}

/// After version 0 of SaslHandshake, the client sends its SASL messages without a request header. They must not be
/// taken for requests, or part of a password could be observed as a client id.
fn count_bare_tokens(request: &Request) -> Result<usize, Failure> {
    if !request.api.is_any(&[ApiKey::SaslHandshake]) {
        return Ok(0);
    }

    let handshake = decode_request::<SaslHandshakeRequest>(&request.frame, request.version)?;
    let messages = match handshake.message.mechanism.as_str() {
        "PLAIN" | "OAUTHBEARER" => 1,
        "SCRAM-SHA-256" | "SCRAM-SHA-512" => 2,
        _ => {
            return Err(Failure::Problem("only PLAIN, SCRAM and OAUTHBEARER logins can pass through the proxy; Kerberos and MSK IAM are tied to the broker's host name".to_owned()));
        }
    };
    Ok(if request.version == 0 { messages } else { 0 })
}
