//! Where a producer gets its next record: from the pool of generated values, or from the user's file.

use std::sync::Arc;

use chronik_check::header::Header;
use rdkafka::message::{Header as RecordHeader, OwnedHeaders};
use rdkafka::producer::BaseRecord;

use super::stamp::STAMP_HEADER;
use super::{PayloadPool, Payloads, PoolOptions};

pub(crate) enum RecordSource {
    Generated(PayloadPool),
    /// The records are sent in order, and start again after the last.
    File {
        payloads: Arc<Payloads>,
        next: usize,
    },
}

impl RecordSource {
    pub(crate) fn new(payloads: Option<Arc<Payloads>>, pool: &PoolOptions) -> Self {
        match payloads {
            Some(payloads) => Self::File { payloads, next: 0 },
            None => Self::Generated(PayloadPool::new(pool)),
        }
    }

    /// Returns the next record with this stamp. The caller sets its `delivery_opaque`.
    pub(crate) fn next_record<'a>(
        &'a mut self,
        topic: &'a str,
        stamp: &Header,
    ) -> BaseRecord<'a, [u8], [u8], usize> {
        let mut record: BaseRecord<'a, [u8], [u8], usize> = BaseRecord::with_opaque_to(topic, 0);
        match self {
            Self::Generated(pool) => record.payload = Some(pool.next_payload(stamp)),
            Self::File { payloads, next } => {
                let original = &payloads.records()[*next];
                *next = (*next + 1) % payloads.count();

                let mut headers = OwnedHeaders::new_with_capacity(original.headers.len() + 1);
                for (name, value) in &original.headers {
                    headers = headers.insert(RecordHeader {
                        key: name,
                        value: value.as_deref(),
                    });
                }
                let stamp = stamp.encode(original.content_hash);
                headers = headers.insert(RecordHeader {
                    key: STAMP_HEADER,
                    value: Some(stamp.as_slice()),
                });

                record.key = original.key.as_deref();
                record.payload = original.value.as_deref();
                record.headers = Some(headers);
            }
        }
        record
    }
}
