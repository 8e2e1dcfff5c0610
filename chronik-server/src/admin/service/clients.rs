//! The `Clients` service: what the Kafka clients of all nodes have done in the last seconds.

mod ranking;

use std::sync::Arc;

use chronik_admin::AdminError;
use chronik_admin::v1::{ClientList, ClientListRequest, ClientRates, ClientRow, ClientTopic};
use chronik_core::security::{MAX_NAME_BYTES, Principal};
use kafka_protocol::ResponseError;

use crate::admin::fanout::Fanout;
use crate::broker::Broker;
use crate::telemetry::traces::ErrorName;
use crate::traffic::{Sample, Traffic, Volume, cut_name};
use ranking::Ranking;

pub(in crate::admin) struct ClientService {
    fanout: Arc<Fanout>,
    broker: Broker,
    traffic: Arc<Traffic>,
}

impl ClientService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, traffic: Arc<Traffic>) -> Self {
        ClientService {
            fanout,
            broker,
            traffic,
        }
    }

    pub(in crate::admin) async fn list(
        &self,
        mut request: ClientListRequest,
    ) -> Result<ClientList, AdminError> {
        if let Some(node) = self.fanout.remote_target(request.node_id)? {
            return self.fanout.forward(node, request).await;
        }
        if request.node_id.is_some() {
            return self.list_local(&request);
        }

        // Each node returns as many rows as it may: a client can lead the sum without leading on any node.
        let mut ranking = Ranking::new(&request)?;
        request.limit = 0;
        let mut lists = vec![self.list_local(&request)?];
        let mut unreachable_nodes = Vec::new();
        for (node, response) in self.fanout.broadcast(request).await? {
            match response.result {
                Ok(list) => lists.push(list),
                Err(_) => unreachable_nodes.push(node.0),
            }
        }

        let may_lack_traffic = lists.iter().any(|list| list.may_lack_traffic);
        for list in lists {
            ranking.add_list(list);
        }
        Ok(ClientList {
            cluster_id: self.cluster_id(),
            unreachable_nodes,
            may_lack_traffic,
            ..ranking.finish()
        })
    }

    pub(super) fn list_local(&self, request: &ClientListRequest) -> Result<ClientList, AdminError> {
        let mut ranking = Ranking::new(request)?;
        let mut may_lack_traffic = false;
        for mut sample in self.traffic.sample_all() {
            let principal = sample.label.principal.as_ref().map(Principal::as_str);
            if !request.principal.is_empty() && principal != Some(request.principal.as_str()) {
                continue;
            }

            if !request.topic.is_empty() {
                let summary = &mut sample.summary;
                may_lack_traffic |= summary.other_topics.bytes() > 0;
                summary.other_topics = Volume::default();
                summary.topics.retain(|topic| topic.name == request.topic);
                if summary.topics.is_empty() {
                    continue;
                }
            }
            ranking.add(to_row(sample, self.fanout.local_id().0));
        }

        Ok(ClientList {
            cluster_id: self.cluster_id(),
            may_lack_traffic,
            ..ranking.finish()
        })
    }

    fn cluster_id(&self) -> String {
        self.broker.view().catalog.cluster_id.to_string()
    }
}

/// Converts counts to rates, which can be added although the windows of the nodes differ.
fn to_row(sample: Sample, node: u64) -> ClientRow {
    let Sample {
        label,
        is_open,
        summary,
    } = sample;
    let seconds = summary.span_ms as f64 / 1000.0;
    let counts = summary.counts;

    let mut total = summary.other_topics;
    let mut topics = Vec::new();
    for topic in summary.topics {
        total += topic.volume;
        topics.push(ClientTopic {
            topic: topic.name,
            per_second: Some(to_rates(topic.volume, seconds)),
            last_write_ago_ms: topic.last_write_ago_ms,
        });
    }

    let mut row = ClientRow {
        principal: label
            .principal
            .map(|principal| cut_name(principal.as_str(), MAX_NAME_BYTES)),
        client_id: label.client_id,
        host: label.host.map(|host| host.to_string()),
        software: label.software.into_iter().collect(),
        nodes: vec![node],
        connections: u64::from(is_open),
        per_second: Some(to_rates(total, seconds)),
        connects_per_second: counts.connects as f64 / seconds,
        requests_per_second: counts.requests as f64 / seconds,
        errors_per_second: counts.errors as f64 / seconds,
        last_error: None,
        throttled_share: (counts.throttled_ms as f64 / summary.span_ms as f64).min(1.0),
        topics,
        other_topics_per_second: None,
        limits: summary
            .limits
            .iter()
            .map(|limit| (limit.name().to_owned(), limit.advice().to_owned()))
            .collect(),
    };
    if counts.errors > 0 {
        row.last_error = ResponseError::try_from_code(summary.last_error)
            .map(|error| ErrorName(&error).to_string());
    }
    if summary.other_topics.bytes() > 0 {
        row.other_topics_per_second = Some(to_rates(summary.other_topics, seconds));
    }
    row
}

fn to_rates(volume: Volume, seconds: f64) -> ClientRates {
    ClientRates {
        bytes_in: volume.bytes_in as f64 / seconds,
        records_in: volume.records_in as f64 / seconds,
        batches_in: volume.batches_in as f64 / seconds,
        bytes_out: volume.bytes_out as f64 / seconds,
        records_out: volume.records_out as f64 / seconds,
    }
}
