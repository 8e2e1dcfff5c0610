//! Subscriptions by regular expression: a pattern must match the whole name of a topic.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_regex::{Regex, compile_anchored};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::catalog::{Catalog, Topic};

/// Limits on the size of a compiled pattern. The smallest that it fits bounds the time to match a byte of a name.
const COMPILED_BYTES: [usize; 4] = [2 << 10, 8 << 10, 32 << 10, 128 << 10];
/// Parsing takes over a hundred bytes for each byte of a pattern, before those limits apply.
const PATTERN_BYTES_MAX: usize = 8 << 10;
/// A search needs memory for each capture group in each state.
const GROUPS_MAX: usize = 128;
/// Bounds one refresh, in bytes of names times bytes of the compiled pattern: all groups share the thread.
const WORK_MAX: usize = 1 << 28;

/// The matches of a pattern; each name is matched once. The compiled pattern is not kept: that of a few characters can
/// be large.
#[derive(Clone, Debug, Default)]
pub(super) struct Matcher {
    catalog_version: Option<u64>,
    seen: OrdMap<Arc<str>, Arc<Topic>>,
    matched: BTreeSet<Arc<str>>,
}

/// Returns the pattern and a bound on its size; `None` if it is malformed or too large.
pub(super) fn compile(pattern: &str) -> Option<(Regex, usize)> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return None;
    }

    COMPILED_BYTES.into_iter().find_map(|bytes| {
        let regex = compile_anchored(pattern, bytes).ok()?;
        if regex.captures_len() > 1 + GROUPS_MAX {
            return None;
        }
        Some((regex, bytes))
    })
}

impl Matcher {
    /// Returns the matching topics, unless they were returned for this catalog, or names are left for the next call.
    pub(super) fn refresh(
        &mut self,
        pattern: &str,
        catalog: &Catalog,
    ) -> Option<&BTreeSet<Arc<str>>> {
        if self.catalog_version == Some(catalog.version) {
            return None;
        }

        let compiled = LazyCell::new(|| compile(pattern));
        let mut work = 0;
        let before = self.seen.clone();
        for change in before.diff(&catalog.topics) {
            match change {
                DiffItem::Add(..) if work >= WORK_MAX => return None,
                DiffItem::Add(name, topic) => {
                    let (regex, bytes) = compiled.as_ref()?;
                    work += name.len() * bytes;
                    if regex.is_match(name) {
                        self.matched.insert(name.clone());
                    }
                    self.seen.insert(name.clone(), topic.clone());
                }
                DiffItem::Remove(name, _) => {
                    self.matched.remove(name);
                    self.seen.remove(name);
                }
                DiffItem::Update { .. } => {}
            }
        }

        self.catalog_version = Some(catalog.version);
        self.seen = OrdMap::clone(&catalog.topics);
        Some(&self.matched)
    }

    /// Counts the matches that no member may describe too.
    pub(super) fn memory_bytes(&self) -> usize {
        self.matched.len() * 2 * size_of::<Arc<str>>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Command, NewTopic};
    use crate::ids::{NodeId, TopicId};

    #[test]
    fn a_large_pattern_is_matched_in_several_steps() {
        let topic = |number| NewTopic {
            name: format!("{number:x>200}"),
            id: TopicId([number; 16]),
            internal: false,
            partitions: vec![vec![NodeId(1)]],
            configs: Vec::new(),
        };

        let mut catalog = Catalog::default();
        catalog.apply(Command::CreateTopics {
            owner: Default::default(),
            topics: (1..=20).map(topic).collect(),
            max_partitions: 60,
        });
        for (pattern, expected) in [("x.*0", [Some(2), None]), ("x.*0|a{2000}", [None, Some(2)])] {
            let mut matcher = Matcher::default();
            let counts = [(); 2].map(|()| matcher.refresh(pattern, &catalog).map(BTreeSet::len));
            assert_eq!(counts, expected);
        }
    }

    #[test]
    fn a_pattern_matches_whole_names_and_has_a_size_limit() {
        let (regex, _) = compile("(^a.*)|b").unwrap();
        let matches = ["a1", "b", "b1", "1a"].map(|name| regex.is_match(name));
        assert_eq!(matches, [true, true, false, false]);
        for invalid in [
            "a)|(b",
            "[",
            "(a{1000}){1000}",
            &"()".repeat(GROUPS_MAX + 1),
        ] {
            assert!(compile(invalid).is_none(), "{invalid}");
        }
    }
}
