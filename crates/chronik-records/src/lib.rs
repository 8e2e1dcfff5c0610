//! Kafka record batches: header, records, building and bounded decompression.
