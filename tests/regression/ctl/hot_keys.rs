//! `chronikctl top keys` counts the same span of time in every partition, within a budget.

use chronik_records::{BatchBuilder, Compression};
use serde_json::json;

use crate::support::batches::now_ms;
use crate::support::ctl::{run_ctl, run_json};
use crate::support::wire::Wire;
use crate::support::{test_dir, tolerant_options};

const MINUTE_MS: i64 = 60_000;

#[test]
fn the_sample_covers_one_span_of_time_and_stays_within_its_budget() {
    let dir = test_dir();
    let mut node = tolerant_options(&dir).start().unwrap();
    run_ctl(
        &node,
        &["topic", "create", "orders", "-p", "2", "-r", "1", "--yes"],
    );
    let top_keys = |over: &str| {
        run_json(
            &node,
            &["top", "keys", "orders", "--since", over, "--for", "1m"],
        )
        .data()
    };
    assert_eq!(top_keys("1h")["records"], 0);

    let mut wire = Wire::connect_to(node.kafka_address());
    let mut write =
        |partition: i32, minutes_ago: i64, key: Option<&str>, count: i64, value_bytes: usize| {
            let first_ms = now_ms() as i64 - minutes_ago * MINUTE_MS;
            let mut batch = BatchBuilder::default();
            for number in 0..count {
                batch.push(
                    first_ms + number,
                    key.map(str::as_bytes),
                    Some(&vec![0; value_bytes]),
                    &[],
                );
            }
            let batch = batch.build_compressed(Compression::Zstd).into();
            assert_eq!(wire.produce("orders", partition, batch, -1).error_code, 0);
        };
    for minutes_ago in (80..100).rev() {
        write(1, minutes_ago, Some("old"), 100, 20_000);
    }
    write(0, 20, Some("hot"), 1500, 1);
    // Its timestamp is out of order, so the search by time does not exclude it.
    write(0, 70, Some("late"), 1, 1);
    write(0, 10, None, 400, 1);
    write(1, 10, Some("calm"), 100, 1);

    let recent = top_keys("1h");
    let keys = recent["keys"].as_array().unwrap().iter();
    let rows: Vec<_> = keys
        .map(|row| json!([row["key"], row["records"], row["share"], row["partitions"]]))
        .collect();
    assert_eq!(
        json!(rows),
        json!([
            ["hot", 1500, 0.75, [0]],
            [null, 400, 0.2, [0]],
            ["calm", 100, 0.05, [1]]
        ])
    );

    let limited = top_keys("1d");
    assert_eq!(limited["is_uneven"], false, "{limited}");
    assert!(limited["bytes"].as_u64().unwrap() <= 33 << 20, "{limited}");
    assert!(limited["records"].as_u64().unwrap() >= 2000, "{limited}");
    node.stop().unwrap();
}
