//! Tests that groups that are ahead wait, and that distant or departed groups are not waited for.

use super::*;

const REACH: CacheReach = CacheReach {
    segment_bytes: 1000,
    window_bytes: 400,
};

fn row(position: u64) -> Row {
    Row {
        index: 0,
        base_offset: 0,
        max_ts: 0,
        term: 0,
        segment: position / REACH.segment_bytes,
        position: (position % REACH.segment_bytes) as u32,
        len: 1,
        record_count: 1,
        flags: 0,
        version: 0,
    }
}

/// Rows at every tenth position from `start` on.
fn rows(start: u64) -> Vec<Row> {
    (0..100).map(|step| row(start + 10 * step)).collect()
}

fn read_session(groups: &[(GroupUid, u64)]) -> ReadSession {
    let mut read_session = ReadSession::default();
    read_session.start_request();
    for (group, position) in groups {
        read_session.record_position(*group, &row(*position), REACH);
    }
    read_session.start_request();
    read_session
}

#[test]
fn a_leading_group_is_limited_to_the_cache_reach() {
    let read_session = read_session(&[(1, 900), (2, 1000), (3, 1200)]);
    let most = |group, start| read_session.count_near(group, &rows(start), REACH);
    assert_eq!(most(3, 1210), 0, "900 and three quarters of 400 end before");
    assert_eq!(most(2, 1010), 20);
    assert_eq!(
        most(1, 910),
        40,
        "the rearmost group is limited by the next one"
    );
    assert_eq!(most(4, 1190), 2, "a new group is limited too");
}

#[test]
fn distant_or_single_groups_are_not_limited() {
    let read_session = read_session(&[(1, 100), (2, 1000)]);
    assert_eq!(read_session.count_near(2, &rows(1010), REACH), 100);
    assert_eq!(
        read_session.count_near(1, &rows(110), REACH),
        100,
        "a group far ahead is not waited for either"
    );
    assert_eq!(ReadSession::default().count_near(1, &rows(0), REACH), 100);
}

#[test]
fn an_idle_group_expires_after_two_rounds() {
    let mut read_session = read_session(&[(1, 1000), (2, 1100)]);
    for round in 0..6 {
        assert_eq!(
            read_session.count_near(2, &rows(1290), REACH),
            if round < 4 { 2 } else { 100 }
        );
        read_session.record_position(2, &row(1280), REACH);
        read_session.start_request();
    }
}
