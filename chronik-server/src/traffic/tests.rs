//! Counts expire with their windows, and add up however many topics and names a client uses.

use std::net::Ipv4Addr;

use super::closed::MAX_ROWS;
use super::*;

fn produced(bytes_in: u64) -> Volume {
    Volume {
        bytes_in,
        records_in: 1,
        batches_in: 1,
        ..Volume::default()
    }
}

fn total_bytes(summary: &Summary) -> u64 {
    let named: u64 = summary
        .topics
        .iter()
        .map(|topic| topic.volume.bytes())
        .sum();
    named + summary.other_topics.bytes()
}

#[test]
fn a_write_counts_in_two_windows_and_its_time_is_kept() {
    let mut history = History::default();
    history.advance(11_000);
    history.count_topic("orders", produced(100));

    for (now_ms, span_ms, bytes) in [
        (12_000, 7_000, 100),
        (19_999, 9_999, 100),
        (20_000, 5_000, 0),
    ] {
        history.advance(now_ms);
        let summary = history.summarize();
        assert_eq!(summary.span_ms, span_ms);
        assert_eq!(total_bytes(&summary), bytes);
        assert_eq!(summary.topics[0].last_write_ago_ms, Some(now_ms - 11_000));
    }
}

#[test]
fn a_long_mute_counts_for_as_long_as_it_lasts() {
    let mut history = History::default();
    history.advance(1_000);
    history.set_mute(60_000);

    for (now_ms, throttled_ms) in [
        (3_000, 2_000),
        (7_000, 6_000),
        (42_000, 7_000),
        (64_000, 6_000),
        (70_000, 0),
    ] {
        history.advance(now_ms);
        assert_eq!(
            history.summarize().counts.throttled_ms,
            throttled_ms,
            "at {now_ms}"
        );
    }
}

#[test]
fn a_limit_is_listed_in_two_windows_or_until_its_mute_ends() {
    let mut history = History::default();
    history.count_limit(Limit::RequestMemory);
    history.count_limit(Limit::ProducerByteRate);
    history.set_mute(60_000);

    for (now_ms, limits) in [
        (9_999, vec![Limit::RequestMemory, Limit::ProducerByteRate]),
        (10_000, vec![Limit::ProducerByteRate]),
        (60_000, vec![]),
    ] {
        history.advance(now_ms);
        assert_eq!(history.summarize().limits, limits, "at {now_ms}");
    }
}

#[test]
fn a_busy_topic_gets_a_row_although_quiet_ones_came_first() {
    let mut history = History::default();
    for now_ms in [0, 5_000] {
        history.advance(now_ms);
        if now_ms > 0 {
            history.count_topic("busy", produced(10));
        }
        for topic in 0..20 {
            history.count_topic(&format!("quiet-{topic}"), produced(10));
        }
        for _ in 0..100 {
            history.count_topic("busy", produced(10));
        }
    }
    history.count_topic("large", produced(1_000));

    let summary = history.summarize();
    assert_eq!(summary.topics.len(), MAX_TOPICS);
    assert_eq!(total_bytes(&summary), 3_410);
    for name in ["busy", "large"] {
        assert!(
            summary.topics.iter().any(|topic| topic.name == name),
            "{name}"
        );
    }
}

#[test]
fn closed_connections_take_bounded_rows_and_lose_no_bytes() {
    for hosts in [1, 5_000] {
        let mut closed = ClosedConnections::default();
        for number in 0..5_000_u32 {
            let label = Label {
                host: Some(Ipv4Addr::from(number % hosts).into()),
                client_id: Some(format!("producer-{number}")),
                ..Label::default()
            };
            let mut history = History::default();
            history.count_topic("orders", produced(1));
            closed.add(label, history, 0);
        }

        let samples = closed.sample_all(1);
        let bytes: u64 = samples
            .iter()
            .map(|sample| total_bytes(&sample.summary))
            .sum();
        assert!(samples.len() <= MAX_ROWS);
        assert_eq!(bytes, 5_000);
        assert_eq!(
            samples.iter().all(|sample| sample.label.host.is_some()),
            hosts == 1
        );
        assert!(closed.sample_all(10_000).is_empty());
    }
}

#[test]
fn a_name_is_cut_between_characters() {
    assert_eq!(cut_name("äöü", 6), "äöü");
    assert_eq!(cut_name("äöü", 5), "äö…");
}
