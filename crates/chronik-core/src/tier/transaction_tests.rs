//! Uploads from a log that has transactions.

use crate::catalog::BucketState;
use crate::partition::test_leader::Leader;
use crate::tier;

#[test]
fn an_upload_ends_before_the_oldest_open_transaction() {
    let mut leader = Leader::new();
    leader.send_plain();
    let stable_index = leader.replica.group().last_index();
    leader.begin(1, 0, 0, 10);
    leader.send_plain();
    assert_eq!(leader.log().backlog(), 0..1);

    let mut uploader = tier::Uploader::default();
    uploader.request_backup(leader.log());
    let step = uploader.next_step(&tier::UploadContext {
        group: leader.replica.group(),
        log: leader.log(),
        config: &tier::TierConfig::default(),
        bucket: &BucketState::default(),
        settings: &tier::Settings::default(),
        backlog_bytes: 0,
        clean_offset: 0,
        cold_end: 0,
        now_ms: 1,
        expire_as_of_ms: Some(1),
    });

    let Some(tier::Step::Run(tier::Job {
        work: tier::Work::Upload(span),
        ..
    })) = step
    else {
        panic!("{step:?}")
    };
    assert_eq!(span.last_index, stable_index);
}
