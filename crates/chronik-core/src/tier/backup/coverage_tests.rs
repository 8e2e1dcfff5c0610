//! Backups that leave something out: what they select, which ones are kept, and which one a restore takes.

use std::time::Duration;

use super::copies::{
    BackupTopics, find_end_offsets, find_last_copies, find_unsuperseded, name_missed_partitions,
};
use super::*;
use crate::catalog::Catalog;
use crate::ids::TopicId;

const PARTITIONS: usize = 2;

/// A backup of a cluster with the topics `a` and `b`. Its partitions end at the backup's id.
#[derive(Clone)]
struct Sample {
    root: Backup,
    topics: Vec<TopicBackup>,
    is_reliable: bool,
}

impl Sample {
    fn excluding(mut self, name: &str) -> Sample {
        self.root.coverage.selection.exclude.push(name.to_owned());
        self.topics.retain(|topic| topic.name != name);
        self
    }

    fn lacking(mut self, name: &str, partition: u32) -> Sample {
        let missing = self.root.coverage.missing.entry(id_of(name)).or_default();
        missing.topic_name = name.to_owned();
        missing.numbers.insert(partition);
        self
    }

    fn scheduled(mut self) -> Sample {
        self.root.is_scheduled = true;
        self
    }

    fn damaged(mut self) -> Sample {
        self.is_reliable = false;
        self
    }

    fn after_deleting(mut self, name: &str) -> Sample {
        self.topics.retain(|topic| topic.name != name);
        self
    }

    fn after_recreating_a(mut self) -> Sample {
        self.topics[0].id = id_of("new");
        self
    }
}

fn id_of(name: &str) -> TopicId {
    TopicId([name.as_bytes()[0]; 16])
}

fn backup(id: u64) -> Sample {
    let topics = ["a", "b"].map(|name| TopicBackup {
        id: id_of(name),
        name: name.to_owned(),
        totals: Totals {
            offsets: id,
            ..Totals::default()
        },
        end_offsets: vec![id.cast_signed(); PARTITIONS],
    });
    Sample {
        root: Backup {
            id,
            created_ms: id,
            ..Backup::default()
        },
        topics: topics.to_vec(),
        is_reliable: true,
    }
}

fn reliable_roots(samples: &[Sample]) -> Vec<&Backup> {
    let reliable = samples.iter().filter(|sample| sample.is_reliable);
    reliable.map(|sample| &sample.root).collect()
}

/// Reads only the backups that the server would read.
fn load(samples: &[Sample]) -> Vec<BackupTopics<'_>> {
    let roots: Vec<&Backup> = samples.iter().map(|sample| &sample.root).collect();
    let unsuperseded = find_unsuperseded(&roots, &reliable_roots(samples));
    samples
        .iter()
        .filter(|sample| unsuperseded.contains(&sample.root.id))
        .map(|sample| BackupTopics {
            root: &sample.root,
            is_reliable: sample.is_reliable,
            topics: sample.topics.clone(),
        })
        .collect()
}

/// Returns the chosen backup, and the number of warnings.
fn choose(samples: &[Sample], wanted: &[&str]) -> Result<(Option<u64>, usize), UnclearChoice> {
    let mut search = BackupSearch::new(wanted.iter().map(ToString::to_string).collect());
    for sample in samples.iter().rev() {
        search.add(&sample.root, sample.topics.clone());
    }
    let warnings = search.review(&Catalog::default())?;
    Ok((search.chosen_id(), warnings.len()))
}

#[test]
fn an_exclusion_overrides_a_selection_but_not_for_the_consumer_offsets() {
    let selection = TopicSelection {
        topics: vec!["shop.*".to_owned()],
        exclude: vec!["*.scratch".to_owned(), "__*".to_owned()],
    };
    for (name, expected) in [
        ("shop.orders", true),
        ("shop.scratch", false),
        ("audit", false),
        ("__consumer_offsets", true),
    ] {
        assert_eq!(selection.selects(name), expected, "{name}");
    }

    let empty = Catalog::default();
    let unmatched = EmptySelection::Unmatched("shop.*".to_owned());
    assert_eq!(selection.require_matches(&empty), Err(unmatched));
    assert_eq!(selection.require_any(&empty), Ok(()));
}

#[test]
fn the_newest_complete_copy_of_each_topic_is_kept() {
    let cases: [(&[Sample], &[u64]); 8] = [
        (&[backup(1), backup(2)], &[2]),
        (&[backup(1), backup(2).excluding("a")], &[1, 2]),
        (&[backup(1), backup(2).damaged()], &[1, 2]),
        (&[backup(1).damaged(), backup(2).excluding("a")], &[1, 2]),
        (
            &[
                backup(1),
                backup(2).excluding("a"),
                backup(3).excluding("b"),
            ],
            &[2, 3],
        ),
        (
            &[
                backup(1),
                backup(2).lacking("a", 0),
                backup(3).lacking("a", 0),
            ],
            &[1, 3],
        ),
        (
            &[
                backup(1),
                backup(2).lacking("a", 0),
                backup(3).lacking("a", 1),
            ],
            &[1, 2, 3],
        ),
        (&[backup(1), backup(2).lacking("a", 0), backup(3)], &[3]),
    ];
    for (number, (samples, expected)) in cases.into_iter().enumerate() {
        let kept = find_last_copies(&load(samples), |_| true);
        assert!(kept.iter().eq(expected), "case {number}: {kept:?}");
    }

    let samples = [backup(1), backup(2).excluding("a")];
    let without_a = find_last_copies(&load(&samples), |topic| topic != id_of("a"));
    assert!(without_a.iter().eq(&[2]));
}

#[test]
fn the_newest_backup_with_all_consumer_offsets_is_kept() {
    const OFFSETS: &str = "__consumer_offsets";

    let mut samples = vec![
        backup(1),
        backup(2),
        backup(3).lacking(OFFSETS, 0),
        backup(4).lacking(OFFSETS, 0),
    ];
    assert!(
        find_last_copies(&load(&samples), |_| true)
            .iter()
            .eq(&[2, 4])
    );

    let without_offsets = find_last_copies(&load(&samples), |topic| topic != id_of(OFFSETS));
    assert!(without_offsets.iter().eq(&[4]));

    samples.push(backup(5));
    assert!(find_last_copies(&load(&samples), |_| true).iter().eq(&[5]));
}

#[test]
fn a_partition_is_backed_up_as_far_as_its_newest_reliable_copy() {
    let samples = [
        backup(1),
        backup(2).lacking("a", 0).excluding("b"),
        backup(3).damaged(),
    ];
    let end_offsets = find_end_offsets(&load(&samples));
    assert!(end_offsets.values().eq(&[1, 2, 1, 1]), "{end_offsets:?}");
}

#[test]
fn a_missed_partition_is_reported_until_it_is_backed_up_excluded_or_deleted() {
    let partial = backup(1).lacking("a", 0);
    for (next, is_reported) in [
        (backup(2), false),
        (backup(2).damaged(), true),
        (backup(2).excluding("b"), false),
        (backup(2).excluding("a"), true),
        (backup(2).excluding("a").scheduled(), false),
    ] {
        let samples = [partial.clone(), next];
        let missed = name_missed_partitions(&reliable_roots(&samples), |_| true);
        assert_eq!(missed == ["a/0"], is_reported, "{:?}", samples[1].root);
    }
    assert!(name_missed_partitions(&[&partial.root], |_| false).is_empty());
}

#[test]
fn a_backup_of_a_few_topics_does_not_hide_that_the_schedule_is_overdue() {
    let schedule = Schedule {
        every_ms: Some(100),
        keep: 2,
    };
    let samples = [backup(1).scheduled(), backup(500).excluding("a")];
    assert!(schedule.is_overdue(&reliable_roots(&samples), false, 500));

    let samples = [backup(500).excluding("a").scheduled()];
    assert!(!schedule.is_overdue(&reliable_roots(&samples), false, 500));
}

#[test]
fn a_backup_waits_for_a_leader_during_at_most_half_of_its_time() {
    let hour = Duration::from_secs(3600);
    let second = Duration::from_secs(1);
    assert_eq!(plan_leader_wait(hour, false), 30 * second);
    assert_eq!(plan_leader_wait(2 * second, false), second);
    assert_eq!(plan_leader_wait(hour, true), hour / 2);
}

#[test]
fn a_cut_is_the_last_one_after_several_misses_and_the_wait_for_a_leader() {
    let wait = Duration::from_secs(30);
    for (missed_cuts, seconds, expected) in [
        (0, 0, false),
        (2, 3600, false),
        (100, 29, false),
        (3, 30, true),
    ] {
        let is_last = is_last_cut(missed_cuts, Duration::from_secs(seconds), wait);
        assert_eq!(is_last, expected, "{missed_cuts} in {seconds} s");
    }
}

#[test]
fn a_restore_takes_the_newest_backup_with_its_topics() {
    let samples = [backup(1), backup(2), backup(3).after_deleting("a")];
    assert_eq!(choose(&samples, &[]), Ok((Some(3), 0)));
    assert_eq!(choose(&samples, &["a", "b"]), Ok((Some(2), 0)));
    assert_eq!(choose(&samples, &["c"]), Ok((None, 0)));
}

#[test]
fn the_operator_chooses_if_the_newest_backup_is_unlikely_to_be_meant() {
    let empty = [backup(1).after_deleting("a").after_deleting("b")];
    assert_eq!(choose(&empty, &[]), Err(UnclearChoice::Empty(1)));

    let selective = [backup(1), backup(2).excluding("a")];
    assert!(matches!(
        choose(&selective, &[]),
        Err(UnclearChoice::Unselected { older: 1, .. })
    ));
    assert_eq!(choose(&selective, &["b"]), Ok((Some(2), 0)));
    let scheduled = [backup(1), backup(2).excluding("a").scheduled()];
    assert_eq!(choose(&scheduled, &[]), Ok((Some(2), 1)));

    let recreated = [backup(1), backup(2), backup(3).after_recreating_a()];
    assert!(matches!(
        choose(&recreated, &["a"]),
        Err(UnclearChoice::Recreated { older: 2, .. })
    ));
    assert_eq!(choose(&recreated, &["b"]), Ok((Some(3), 0)));
    assert_eq!(choose(&recreated, &[]), Ok((Some(3), 1)));
}
