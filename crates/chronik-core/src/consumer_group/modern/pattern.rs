//! Subscriptions by regular expression: a pattern must match the whole name of a topic.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use regex_lite::{Regex, RegexBuilder};

use crate::catalog::{Catalog, Topic};

/// Bounds the memory of a compiled pattern, and with it the time to match a name.
const COMPILED_BYTES_MAX: usize = 128 << 10;

/// A compiled pattern and its matches; each name is matched once.
#[derive(Clone, Debug)]
pub(super) struct Matcher {
    regex: Regex,
    catalog_version: Option<u64>,
    seen: OrdMap<Arc<str>, Arc<Topic>>,
    matched: BTreeSet<Arc<str>>,
}

impl Matcher {
    /// `None` if the pattern is malformed or too large.
    pub(super) fn compile(pattern: &str) -> Option<Matcher> {
        let build = |pattern: &str| {
            let mut builder = RegexBuilder::new(pattern);
            builder.size_limit(COMPILED_BYTES_MAX).build().ok()
        };
        // On its own first: `a)|(b` would be valid between the anchors, and escape them.
        build(pattern)?;
        Some(Matcher {
            regex: build(&format!("^(?:{pattern})$"))?,
            catalog_version: None,
            seen: OrdMap::new(),
            matched: BTreeSet::new(),
        })
    }

    /// Returns the matching topics, unless the catalog is that of the previous call.
    pub(super) fn refresh(&mut self, catalog: &Catalog) -> Option<&BTreeSet<Arc<str>>> {
        if self.catalog_version.replace(catalog.version) == Some(catalog.version) {
            return None;
        }
        for change in self.seen.diff(&catalog.topics) {
            match change {
                DiffItem::Add(name, _) if self.regex.is_match(name) => {
                    self.matched.insert(name.clone());
                }
                DiffItem::Remove(name, _) => _ = self.matched.remove(name),
                DiffItem::Add(..) | DiffItem::Update { .. } => {}
            }
        }
        self.seen = catalog.topics.clone();
        Some(&self.matched)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names_and_has_a_size_limit() {
        let matcher = Matcher::compile("(^a.*)|b").unwrap();
        let matches = ["a1", "b", "b1", "1a"].map(|name| matcher.regex.is_match(name));
        assert_eq!(matches, [true, true, false, false]);
        for invalid in ["a)|(b", "[", "(a{1000}){1000}"] {
            assert!(Matcher::compile(invalid).is_none(), "{invalid}");
        }
    }
}
