//! A pattern of names: it says which topics, ACLs and quotas belong to a file, and which topics have a format.

use chronik_admin::v1::{Acl, Quota};
use chronik_analysis::pattern;

/// A name in which `*` stands for any text. A dot is only a dot, so `shop.*` does not match `shopping`.
#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    text: String,
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Result<Pattern, String> {
        pattern::check(text).map_err(|error| error.to_string())?;
        Ok(Pattern {
            text: text.to_owned(),
        })
    }

    pub(crate) fn all() -> Pattern {
        Pattern::parse("*").expect("the pattern is valid")
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// The text before the first `*`, unless the pattern is a plain name.
    pub(crate) fn prefix(&self) -> Option<&str> {
        let (prefix, _) = self.text.split_once('*')?;
        Some(prefix)
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        pattern::matches(&self.text, name)
    }

    /// An ACL belongs to the pattern only if every name that it applies to does.
    pub(crate) fn matches_acl(&self, acl: &Acl) -> bool {
        if acl.resource_type == "cluster" {
            return self.text == "*";
        }
        self.matches(&acl.resource_name)
            && (acl.pattern_type != "prefixed" || self.text.ends_with('*'))
    }

    /// A quota goes by its user, or else by its client id or address. A default applies to all names.
    pub(crate) fn matches_quota(&self, quota: &Quota) -> bool {
        match quota.entity.first().and_then(|part| part.name.as_deref()) {
            Some(name) => self.matches(name),
            None => self.text == "*",
        }
    }
}
