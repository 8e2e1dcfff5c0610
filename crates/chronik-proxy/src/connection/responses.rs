//! The direction from the broker to the client.

use bytes::Bytes;
use chronik_security::tls::AsyncStream;
use tokio::io::{AsyncBufReadExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Context;
use super::link::{Link, State};
use crate::exchange::Exchange;
use crate::failure::Failure;
use crate::frame::write_frame;
use crate::limits::DRAIN_TIMEOUT;
use crate::message::invalid_response;
use crate::{Fault, RuleId};

/// An entry in the queue that keeps responses in the order of their requests.
pub(super) enum Pending {
    /// A client's request, for which the broker sends this many responses.
    Exchange {
        exchange: Box<Exchange>,
        responses: usize,
        sent: Instant,
    },
    /// A frame for the client that needs nothing from the broker.
    Ready(Bytes),
    /// The broker's next response is for the proxy.
    Own(oneshot::Sender<Bytes>),
    /// Signals that all earlier entries are done.
    Barrier(oneshot::Sender<()>),
}

pub(super) struct Responses<'a> {
    broker: BufReader<ReadHalf<AsyncStream>>,
    client: WriteHalf<AsyncStream>,
    queue: mpsc::Receiver<Pending>,
    link: &'a Link<'a>,
    context: &'a Context,
    /// The delay during which the client gave up. It also cost the client the responses behind the delayed one.
    timed_out_by: Option<RuleId>,
}

impl<'a> Responses<'a> {
    pub(super) fn new(
        broker: BufReader<ReadHalf<AsyncStream>>,
        client: WriteHalf<AsyncStream>,
        queue: mpsc::Receiver<Pending>,
        link: &'a Link<'a>,
        context: &'a Context,
    ) -> Self {
        Self {
            broker,
            client,
            queue,
            link,
            context,
            timed_out_by: None,
        }
    }

    /// Goes on after the client is gone, because the remaining responses tell what the broker stored.
    pub(super) async fn run(mut self) {
        loop {
            let result = self.handle_next().await;
            if self.link.report(result).is_err() {
                return self.link.close(None);
            }
        }
    }

    async fn handle_next(&mut self) -> Result<(), Failure> {
        match self.next_pending().await? {
            Pending::Exchange {
                exchange,
                responses,
                sent,
            } => self.complete(exchange, responses, sent).await?,
            Pending::Ready(frame) => self.deliver(&frame).await,
            Pending::Own(sender) => {
                _ = sender.send(self.context.responses.read(&mut self.broker).await?)
            }
            Pending::Barrier(sender) => _ = sender.send(()),
        }
        Ok(())
    }

    /// Also watches the broker, so that the client notices when the broker closes an idle connection.
    async fn next_pending(&mut self) -> Result<Pending, Failure> {
        tokio::select! {
            biased;
            pending = self.queue.recv() => pending.ok_or(Failure::Closed),
            buffered = self.broker.fill_buf() => {
                if buffered?.is_empty() {
                    return Err(Failure::Closed);
                }
                self.queue.try_recv().map_err(|_| invalid_response("no request is waiting for it"))
            }
        }
    }

    async fn complete(
        &mut self,
        mut exchange: Box<Exchange>,
        responses: usize,
        sent: Instant,
    ) -> Result<(), Failure> {
        let reading_since = Instant::now();
        for _ in 0..responses {
            let frame = self.context.responses.read(&mut self.broker).await?;
            exchange.accept_response(frame)?;
        }

        if let Some(Fault::Delay { time }) = exchange.fault() {
            // The time spent behind other responses counts, so the delays of pipelined requests do not add up.
            self.link
                .delay_until(sent + reading_since.elapsed() + time)
                .await;
            if self.link.refresh_state().is_closed() {
                self.timed_out_by = exchange.rule();
            }
        }

        let state = self.link.refresh_state();
        if state != State::Open {
            exchange.interrupt(state.rule().or(self.timed_out_by));
        } else if exchange.closes_connection() {
            let rule = exchange.rule();
            let awaits_kill = exchange.fault() == Some(Fault::Kill);
            exchange.interrupt(rule);
            if awaits_kill {
                // The application must die while it waits for this response, and not react to a closed connection first.
                self.link.delay_until(Instant::now() + DRAIN_TIMEOUT).await;
            }
            self.link.close(rule);
        } else if exchange.request().expects_response() {
            let frame = exchange.respond(|endpoint| self.context.brokers.redirect(endpoint))?;
            self.deliver(&frame).await;
        }
        Ok(())
    }

    /// A failed write is left for the other direction to notice, after it has forwarded what the client sent before it
    /// went away. With `acks=0`, those are records that the client counts as sent.
    async fn deliver(&mut self, frame: &[u8]) {
        if write_frame(&mut self.client, frame).await.is_err() {
            self.link.stop_writing();
        }
    }
}
