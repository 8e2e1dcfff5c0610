//! Short-lived applications: each has its own client id, connections, producer id and fetch session.

use chronik_client::{Call, first_entry, requests, topic_name};
use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;

use super::client::{Client, Record};
use super::{Activity, Aging, Failure};
use crate::soak::clients::CALL_TIMEOUT;

const NEW_SESSION_EPOCH: i32 = 0;

pub(super) fn churn_producers(aging: &Aging) -> Result<(), Failure> {
    let mut operator = Client::for_operator(aging);
    let topic = operator.create_topic("producers", &[])?;
    // One producer at a time is watched until the partition has forgotten it.
    let mut watched = None;

    aging.repeat_rounds(aging.spec.round.0, |round| {
        for number in aging.spec.client_numbers(round) {
            let name = format!("producer-{number}");
            let mut client = Client::new(aging, &name);
            let records = [Record::new(name, "value")];
            let appended = client.append(&topic, &records)?;
            watched.get_or_insert(appended.producer_id);

            client.check_records(&topic, &appended.offsets, &records)?;
            aging.count(Activity::ProducersChecked, 1);

            client.prefer_node(0);
            if open_fetch_session(&mut client, &topic, appended.offsets.start)? {
                aging.count(Activity::FetchSessionsOpened, 1);
            }
        }

        if let Some(producer_id) = watched
            && !is_producer_known(&mut operator, &topic, producer_id)?
        {
            aging.count(Activity::ProducerExpiriesSampled, 1);
            watched = None;
        }
        Ok(())
    })
}

/// Returns whether the node has granted a session. The client never closes it.
fn open_fetch_session(client: &mut Client, topic: &str, offset: u64) -> Result<bool, Failure> {
    let request = requests::fetch(topic, [(0, offset.cast_signed())], 1_024)
        .with_session_epoch(NEW_SESSION_EPOCH);
    client.call("open a fetch session", |connection| {
        let response = connection.call(11, &request, CALL_TIMEOUT)?;
        Ok((response.error_code, response.session_id != 0))
    })
}

fn is_producer_known(client: &mut Client, topic: &str, producer_id: i64) -> Result<bool, Failure> {
    let topic = TopicRequest::default()
        .with_name(topic_name(topic))
        .with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);

    client.call("describe the producers", |connection| {
        let response = connection.call(0, &request, CALL_TIMEOUT)?;
        let partition = first_entry(first_entry(response.topics)?.partitions)?;
        let is_known = partition
            .active_producers
            .iter()
            .any(|producer| producer.producer_id.0 == producer_id);
        Ok((partition.error_code, is_known))
    })
}
