//! A Kafka client without retries, for the tools and the tests.
