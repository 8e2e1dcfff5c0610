//! Lists the idempotent producers that a partition has state for.

use chronik_admin::AdminError;
use chronik_admin::v1::peer_request::Request as Question;
use chronik_admin::v1::peer_response::Response as Answer;
use chronik_admin::v1::{Producer, ProducerList, ProducersRequest};
use chronik_core::partition::producers;

use super::desk::{Desk, at_leader};
use super::placement::locate;

impl Desk {
    pub(super) async fn producers(
        &self,
        request: ProducersRequest,
    ) -> Result<ProducerList, AdminError> {
        at_leader!(self, producers_here, Producers(request) -> Producers)
    }

    pub(super) async fn producers_here(
        &self,
        request: &ProducersRequest,
    ) -> Result<ProducerList, AdminError> {
        let broker = &self.services()?.broker;
        let view = broker.view();
        let (topic, number, partition) = locate(&view.catalog, &request.group)?;
        let name = format!("{}/{number}", topic.name);
        let known = broker.producers(partition.group).await;
        let known = known.map_err(|error| self.not_here(&name, error))?;
        let known = known.iter().map(|(id, producer)| told(*id, producer));
        Ok(ProducerList {
            group: name,
            producers: known.collect(),
        })
    }
}

fn told(producer_id: i64, producer: &producers::Producer) -> Producer {
    let last = producer.batches.back();
    Producer {
        producer_id,
        epoch: producer.epoch.into(),
        last_sequence: last.map_or(-1, |batch| batch.last_sequence),
        last_offset: last.map_or(-1, |batch| batch.last_offset),
        last_timestamp_ms: last.map_or(-1, |batch| batch.max_timestamp),
    }
}
