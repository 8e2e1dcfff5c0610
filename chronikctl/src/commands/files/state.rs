//! The topics, ACLs and quotas that a file declares, or that a cluster has.

use chronik_admin::v1::{Acl, Quota};

use crate::cluster::configs::{SECRET, is_secret};
use crate::cluster::definitions::{TopicDefinitions, has_internal_name, list_topics};
use crate::cluster::visibility::require_topics_with_prefix;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::pattern::Pattern;

/// A section that is `None` is neither read nor changed, which is not the same as an empty one.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) pattern: Option<Pattern>,
    pub(super) topics: Option<TopicDefinitions>,
    pub(super) acls: Option<Vec<Acl>>,
    pub(super) quotas: Option<Vec<Quota>>,
}

/// Says why a topic's setting has no place in a file, if so. Such a setting is neither exported nor removed.
pub(super) fn why_unmanaged(name: &str, value: &str) -> Option<&'static str> {
    if is_secret(name) || value == SECRET {
        Some("is sensitive")
    } else if name.ends_with(".replication.throttled.replicas") {
        Some("belongs to a reassignment")
    } else {
        None
    }
}

/// Returns the names of the topics that match. Fails if ACLs may hide some of them.
pub(super) async fn list_matching_topics(
    kafka: &mut Kafka,
    pattern: &Pattern,
) -> Result<Vec<String>, Failure> {
    let Some(prefix) = pattern.prefix() else {
        if has_internal_name(pattern.text()) {
            return Ok(Vec::new());
        }
        return Ok(vec![pattern.text().to_owned()]);
    };

    if let Err(mut failure) = require_topics_with_prefix(kafka, prefix).await {
        let cause = &failure.error.message;
        failure.error.message = format!(
            "listing all topics that match {} (needs Describe on them): {cause}",
            pattern.text()
        );
        return Err(failure);
    }

    let mut names = list_topics(kafka).await?;
    names.retain(|name| pattern.matches(name));
    Ok(names)
}
