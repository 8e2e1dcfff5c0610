//! Tests that members that are ahead wait, and that distant or departed members are not waited for.

use super::*;

const REACH: Reach = Reach {
    segment_bytes: 1000,
    window_bytes: 400,
};

fn row(place: u64) -> Row {
    Row {
        index: 0,
        base_offset: 0,
        max_ts: 0,
        term: 0,
        segment: place / REACH.segment_bytes,
        position: (place % REACH.segment_bytes) as u32,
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

fn read_session(members: &[(GroupUid, u64)]) -> ReadSession {
    let mut read_session = ReadSession::default();
    read_session.next_turn();
    for (group, place) in members {
        read_session.note(*group, &row(*place), REACH);
    }
    read_session.next_turn();
    read_session
}

#[test]
fn who_is_ahead_gets_no_further_than_the_windows_reach() {
    let read_session = read_session(&[(1, 900), (2, 1000), (3, 1200)]);
    let most = |group, start| read_session.count_near(group, &rows(start), REACH);
    assert_eq!(most(3, 1210), 0, "900 and three quarters of 400 end before");
    assert_eq!(most(2, 1010), 20);
    assert_eq!(most(1, 910), 40, "the last one looks at the next");
    assert_eq!(most(4, 1190), 2, "who is new joins");
}

#[test]
fn nobody_waits_for_who_is_far_behind_or_alone() {
    let read_session = read_session(&[(1, 100), (2, 1000)]);
    assert_eq!(read_session.count_near(2, &rows(1010), REACH), 100);
    assert_eq!(
        read_session.count_near(1, &rows(110), REACH),
        100,
        "nor for who is far ahead"
    );
    assert_eq!(ReadSession::default().count_near(1, &rows(0), REACH), 100);
}

#[test]
fn who_is_not_read_any_more_is_forgotten_after_two_rounds() {
    let mut read_session = read_session(&[(1, 1000), (2, 1100)]);
    for turn in 0..6 {
        assert_eq!(
            read_session.count_near(2, &rows(1290), REACH),
            if turn < 4 { 2 } else { 100 }
        );
        read_session.note(2, &row(1280), REACH);
        read_session.next_turn();
    }
}

#[test]
fn sorted_copies_need_no_company() {
    let read_session = read_session(&[(1, 1000), (2, 1000)]);
    let sorted = Row {
        segment: u64::from(SORTED_BIT) | 1,
        ..row(900)
    };
    assert_eq!(read_session.count_near(1, &[sorted; 3], REACH), 3);
}
