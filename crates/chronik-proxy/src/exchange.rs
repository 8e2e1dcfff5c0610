//! One request on its way through the proxy, without I/O: what the broker gets, what the client gets, and what is
//! observed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_client::millis;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use tokio::sync::OwnedSemaphorePermit;

use crate::active_rules::Selected;
use crate::error_responses::{add_refused_batch, fail_partitions, fail_request};
use crate::events::{self, Write};
use crate::failure::Failure;
use crate::limits::{FIELD_BYTES, PARTITION_BYTES};
use crate::message::{RequestBody, ResponseBody, check_correlation, encode_request};
use crate::request::{Member, Partition, Request};
use crate::rewrite::{self, Endpoint};
use crate::sequences::Refusal;
use crate::shared::Shared;
use crate::{Event, Fault, RecordHash, RuleId, Stored, error_codes};

/// Dropping an exchange emits its writes with what is known by then, so none is missed however a connection ends.
pub(crate) struct Exchange {
    shared: Arc<Shared>,
    request: Request,
    writes: Vec<Write>,
    selected: Option<Selected>,
    /// The selected fault has taken effect, and was counted.
    is_confirmed: bool,
    /// The rule that cut off the connection.
    interrupted_by: Option<RuleId>,
    /// The batches that were taken out of a Produce request.
    refused: BTreeMap<Partition, Refusal>,
    response: ResponseBody,
    /// The broker's response as it arrived.
    response_frame: Option<Bytes>,
    memory: OwnedSemaphorePermit,
}

impl Exchange {
    pub(crate) fn new(request: Request, shared: Arc<Shared>) -> Result<Self, Failure> {
        let writes = events::list_writes(&request, &shared);
        let bytes = writes.iter().map(|write| match &write.event {
            Event::Produce(batch) => batch.records.capacity() * size_of::<RecordHash>(),
            _ => PARTITION_BYTES,
        });
        let memory = shared.reserve(bytes.sum())?;

        Ok(Self {
            shared,
            request,
            writes,
            selected: None,
            is_confirmed: false,
            interrupted_by: None,
            refused: BTreeMap::new(),
            response: ResponseBody::Opaque,
            response_frame: None,
            memory,
        })
    }

    pub(crate) fn request(&self) -> &Request {
        &self.request
    }

    pub(crate) fn fault(&self) -> Option<Fault> {
        self.selected.as_ref().map(|selected| selected.rule.fault)
    }

    pub(crate) fn rule(&self) -> Option<RuleId> {
        self.selected.as_ref().map(|selected| selected.id)
    }

    /// Whether the connection is closed in place of a response. That is also how a broker tells a producer with `acks=0`
    /// of an error.
    pub(crate) fn closes_connection(&self) -> bool {
        match self.fault() {
            Some(Fault::Disconnect | Fault::LoseResponse | Fault::Kill) => self.is_confirmed,
            _ => !self.request.expects_response() && !self.refused.is_empty(),
        }
    }

    /// Chooses the fault for this request, if any, and returns the frames for the broker.
    pub(crate) fn plan(&mut self) -> Result<Vec<Bytes>, Failure> {
        self.selected = self.shared.rules().select(&self.request);
        if let Some(fault) = self.fault() {
            // These count only once the broker has removed the member, or stored the write.
            let depends_on_broker = matches!(fault, Fault::Rebalance { .. })
                || (fault.hides_write() && !self.writes.is_empty());
            if !depends_on_broker {
                self.confirm_fault();
            }
        }

        match self.fault() {
            Some(Fault::Disconnect | Fault::Blackhole) => return Ok(Vec::new()),
            Some(Fault::Error { code }) if !error_codes::follows_append(code) => {
                if let Some(response) = fail_request(&self.request, code) {
                    self.response = response;
                    return Ok(Vec::new());
                }
            }
            _ => {}
        }

        self.refuse_batches();
        let RequestBody::Produce(produce) = &self.request.body else {
            return Ok(vec![self.request.frame.clone()]);
        };

        let mut frames = Vec::new();
        let is_forwarded = |partition: &Partition| !self.refused.contains_key(partition);
        if self.refused.is_empty() {
            frames.push(self.request.frame.clone());
        } else {
            frames.extend(self.encode_batches(produce, is_forwarded)?);
        }
        if let Some(Selected { rule, .. }) = &self.selected
            && rule.fault == Fault::Duplicate
        {
            frames.extend(self.encode_batches(produce, |partition| {
                is_forwarded(partition) && rule.covers_topic(&partition.topic.name)
            })?);
        }

        // This stays the response if every batch was refused.
        self.response = ResponseBody::Produce(ProduceResponse::default());
        Ok(frames)
    }

    /// Decides which batches the broker does not get.
    fn refuse_batches(&mut self) {
        for write in &mut self.writes {
            let Write {
                partition: Some(partition),
                event: Event::Produce(batch),
            } = write
            else {
                continue;
            };

            let mut wanted = None;
            if let Some(selected) = &self.selected
                && let Fault::Error { code } = selected.rule.fault
                && !error_codes::follows_append(code)
                && selected.rule.covers_topic(&batch.topic)
            {
                wanted = Some(Refusal {
                    code,
                    rule: selected.id,
                });
            }

            if let Some(refusal) = self.shared.gaps().check(batch, wanted) {
                self.refused.insert(partition.clone(), refusal);
            } else {
                batch.stored = Stored::Unknown;
            }
        }
    }

    /// Encodes the request with only some of its batches, unless none is left.
    fn encode_batches(
        &self,
        produce: &ProduceRequest,
        is_kept: impl Fn(&Partition) -> bool,
    ) -> Result<Option<Bytes>, Failure> {
        let request = &self.request;
        let mut produce = produce.clone();
        let mut partitions = request.partitions.iter();
        produce.topic_data.retain_mut(|topic| {
            topic
                .partition_data
                .retain(|_| partitions.next().is_some_and(&is_kept));
            !topic.partition_data.is_empty()
        });

        if produce.topic_data.is_empty() {
            return Ok(None);
        }
        encode_request(
            &produce,
            request.version,
            request.correlation_id,
            &request.origin.client,
        )
        .map(Some)
    }

    /// Counts the selected fault, once.
    pub(crate) fn confirm_fault(&mut self) {
        if let Some(rule) = self.rule()
            && !self.is_confirmed
        {
            self.is_confirmed = true;
            self.shared
                .record_injection(&self.request.origin, rule, Some(self.request.api));
        }
    }

    /// Takes the broker's response to the next frame of the plan.
    pub(crate) fn accept_response(&mut self, frame: Bytes) -> Result<(), Failure> {
        check_correlation(&frame, self.request.correlation_id)?;
        if matches!(self.request.body, RequestBody::ApiVersions(_))
            && rewrite::is_api_versions_refusal(&frame)
        {
            self.response_frame = Some(frame);
            return Ok(());
        }

        let (response, fields) = self
            .request
            .body
            .decode_response(self.request.version, &frame)?;
        self.memory
            .merge(self.shared.reserve(fields * FIELD_BYTES)?);
        self.learn_names(&response);

        let is_duplicate = self.response_frame.is_some();
        let results = events::write_results(&response, &self.shared);
        for write in &mut self.writes {
            let Some(result) = results.get(&write.partition) else {
                continue;
            };
            match &mut write.event {
                Event::Produce(batch) if is_duplicate => batch.duplicate = Some(result.stored()),
                Event::Produce(batch) => batch.stored = result.stored(),
                Event::Commit { is_stored, .. } | Event::EndTxn { is_stored, .. } => {
                    *is_stored = result.error == 0
                }
                _ => {}
            }
        }

        if self.fault().is_some_and(Fault::hides_write)
            && results.values().any(|result| result.error == 0)
        {
            self.confirm_fault();
        }
        if !is_duplicate {
            self.response = response;
            self.response_frame = Some(frame);
        }
        Ok(())
    }

    fn learn_names(&self, response: &ResponseBody) {
        match (&self.request.body, response) {
            (_, ResponseBody::Metadata(metadata)) => self.shared.learn_topics(metadata),
            (
                RequestBody::ConsumerGroupHeartbeat(request),
                ResponseBody::ConsumerGroupHeartbeat(response),
            ) => {
                let member = Member {
                    group: &request.group_id,
                    id: response.member_id.as_ref().unwrap_or(&request.member_id),
                };
                self.shared
                    .learn_heartbeat_version(member, self.request.version);
            }
            _ => {}
        }
    }

    /// Ends the exchange without a response, because of this rule or because a peer closed the connection.
    pub(crate) fn interrupt(mut self, rule: Option<RuleId>) {
        self.interrupted_by = rule;
    }

    /// Ends the exchange with the frame for the client. `redirect` replaces a broker's address with the proxy's.
    pub(crate) fn respond(
        mut self,
        mut redirect: impl FnMut(Endpoint<'_>) -> Result<(), Failure>,
    ) -> Result<Bytes, Failure> {
        let mut is_changed = self.apply_fault();
        for endpoint in rewrite::endpoints(&mut self.response) {
            redirect(endpoint)?;
            is_changed = true;
        }
        if let ResponseBody::ApiVersions(versions) = &mut self.response {
            rewrite::lower_versions(versions);
            is_changed = true;
        }
        let frame = match self.response_frame.take() {
            Some(frame) if !is_changed => frame,
            _ => self
                .response
                .encode(self.request.version, self.request.correlation_id)?,
        };

        let results = events::write_results(&self.response, &self.shared);
        for write in &mut self.writes {
            let code = results.get(&write.partition).map(|result| result.error);
            match &mut write.event {
                Event::Produce(batch) => batch.error = code,
                Event::Commit { error, .. } | Event::EndTxn { error, .. } => *error = code,
                _ => {}
            }
        }
        for event in events::describe_response(&self.request, &self.response, &self.shared) {
            self.shared.emit(&self.request.origin, self.rule(), event);
        }
        Ok(frame)
    }

    /// Returns whether the response was changed.
    fn apply_fault(&mut self) -> bool {
        if let ResponseBody::Produce(response) = &mut self.response {
            for (partition, refusal) in &self.refused {
                add_refused_batch(response, partition, refusal.code);
            }
        }

        if let Some(Selected { rule, .. }) = &self.selected
            && self.is_confirmed
        {
            if let Fault::Error { code } = rule.fault {
                match fail_request(&self.request, code) {
                    Some(response) => self.response = response,
                    None => {
                        fail_partitions(&mut self.response, &self.request, rule, code, &self.shared)
                    }
                }
                return true;
            }
            if let Fault::Throttle { time } = rule.fault
                && let Some(throttle_time_ms) = self.response.throttle_time_ms()
            {
                *throttle_time_ms = millis(time).max(*throttle_time_ms);
                return true;
            }
        }
        !self.refused.is_empty()
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some(rule) = self.rule()
            && !self.is_confirmed
        {
            self.shared.rules().release(rule, &self.request);
        }

        for write in std::mem::take(&mut self.writes) {
            let refusal = write
                .partition
                .and_then(|partition| self.refused.get(&partition));
            let rule = refusal
                .map(|refusal| refusal.rule)
                .or(self.interrupted_by)
                .or(self.rule());
            self.shared.emit(&self.request.origin, rule, write.event);
        }
    }
}
