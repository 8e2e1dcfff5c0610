//! The keys of backups below a cluster's address, and what a listing of them means.
//!
//! The bucket alone says which backups exist, so a node with an outdated catalog cannot overlook one. A backup begins
//! with an *intent*, an object that is stored before any manifest is read. An object that the backup names therefore
//! leaves its manifest after the intent exists, and a deletion that lists the backups after it was planned finds the intent.
//! The intent stays when the root is stored, because a listing is not atomic and might otherwise miss both.

use std::collections::BTreeSet;

use crate::catalog::BucketState;
use crate::partition::manifest::ObjectName;

/// The prefix of roots and intents.
pub const BACKUPS: &str = "backups";
/// The prefix of parts, which the frequent listing of the roots need not include.
pub const PARTS: &str = "backup-parts";
/// Each object that is found damaged is noted here, under its own key. The next backup then does not trust it.
pub const DAMAGE_NOTES: &str = "damaged";
/// What a flag contains if the backup's own parts are damaged. Any other flag contains the key of an object.
pub const DAMAGED_DESCRIPTION: &str = "the description of the backup";

/// The ids of the backups at one address. A later backup has a higher id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    pub complete: BTreeSet<u64>,
    /// These have an intent and no root. They may come to name any object, so none may be deleted.
    pub unfinished: BTreeSet<u64>,
    /// The complete backups that are known to name a missing or damaged object.
    pub flagged: BTreeSet<u64>,
}

/// Such a backup can still be restored, but it neither satisfies the schedule nor makes another one expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("backup {0} is damaged; see `chronikctl backup verify --backup {0}`")]
    Damaged(u64),
    #[error(
        "backup {0} is from before a rollback or from a copy of this cluster, and may have other records at the same offsets; run `chronikctl backup create`"
    )]
    OtherState(u64),
}

impl Listing {
    /// Ignores keys that are not a root, an intent or a flag.
    pub fn from_keys<'a>(keys: impl IntoIterator<Item = &'a str>) -> Listing {
        let mut complete = BTreeSet::new();
        let mut unfinished = BTreeSet::new();
        let mut flagged = BTreeSet::new();
        for key in keys {
            let digits = key.trim_matches(|letter: char| !letter.is_ascii_digit());
            let Ok(id) = digits.parse::<u64>() else {
                continue;
            };
            if key == root_key(id) {
                complete.insert(id);
            } else if key == intent_key(id) {
                unfinished.insert(id);
            } else if key == flag_key(id) {
                flagged.insert(id);
            }
        }

        unfinished.retain(|id| !complete.contains(id));
        flagged.retain(|id| complete.contains(id));
        Listing {
            complete,
            unfinished,
            flagged,
        }
    }

    /// Returns why a backup must not be taken for a copy of this cluster's records.
    pub fn find_doubt(&self, id: u64, state: &BucketState) -> Option<Doubt> {
        if self.flagged.contains(&id) {
            Some(Doubt::Damaged(id))
        } else if state.is_foreign_backup(id) {
            Some(Doubt::OtherState(id))
        } else {
            None
        }
    }

    /// Returns the id for a new backup: the time, unless an earlier backup was made by a clock that was ahead.
    pub fn next_id(&self, now_ms: u64) -> u64 {
        let highest = self.complete.last().max(self.unfinished.last());
        highest.map_or(now_ms, |id| now_ms.max(id.saturating_add(1)))
    }
}

pub fn root_key(id: u64) -> String {
    format!("{BACKUPS}/{id}.backup")
}

pub fn intent_key(id: u64) -> String {
    format!("{BACKUPS}/{id}.started")
}

pub fn flag_key(id: u64) -> String {
    format!("{BACKUPS}/{id}.damaged")
}

pub fn part_key(id: u64, part: u64) -> String {
    format!("{PARTS}/{id}/{part:016x}")
}

/// Returns the backup that a part belongs to.
pub fn parse_part_key(key: &str) -> Option<u64> {
    let (id, _) = key
        .strip_prefix(PARTS)?
        .strip_prefix('/')?
        .split_once('/')?;
    id.parse().ok()
}

pub fn damage_note_key(object_key: &str) -> String {
    format!("{DAMAGE_NOTES}/{object_key}")
}

/// Returns the prefix of the partition and the name of the object that a note is about.
pub fn parse_damage_note_key(key: &str) -> Option<(&str, ObjectName)> {
    let (prefix, name) = key
        .strip_prefix(DAMAGE_NOTES)?
        .strip_prefix('/')?
        .rsplit_once('/')?;
    Some((prefix, ObjectName::parse(name)?))
}
