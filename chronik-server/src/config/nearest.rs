//! Suggests the valid name that the user probably meant.

/// The names that users of chronik-stream know, each with our key for the same purpose. The most similar spelling would
/// be an unrelated key. A name without a dot matches in any section.
const CHRONIK_STREAM_NAMES: &[(&str, &str)] = &[
    ("cluster.enabled", "cluster.peers"),
    ("peers", "cluster.peers"),
    ("node_id", "node.id"),
    ("replication_factor", "cluster.default_replication_factor"),
    ("min_insync_replicas", "cluster.min_insync_replicas"),
    ("data_dir", "node.data_dir"),
    ("kafka_port", "kafka.listen"),
    ("advertised_addr", "kafka.advertised"),
    ("fetch_from_followers", "node.rack"),
    ("raft.election_timeout_ms", "peer.failure_timeout"),
    ("raft.snapshots", "raft.snapshot_log_size"),
    ("max_log_size_mb", "raft.snapshot_log_size"),
    ("min_interval_entries", "raft.snapshot_log_entries"),
    ("s3_bucket", "object_store.url"),
    ("backend", "object_store.url"),
    ("s3_endpoint", "object_store.endpoint"),
    ("s3_disable_ssl", "object_store.endpoint"),
    ("s3_access_key", "object_store.credentials_file"),
    ("s3_secret_key", "object_store.credentials_file"),
];

/// Returns our key for a key, a section or a variable of chronik-stream.
fn translate_name(written: &str) -> Option<&'static str> {
    let key = written.rsplit_once('.').map_or(written, |(_, key)| key);

    for &(theirs, ours) in CHRONIK_STREAM_NAMES {
        let variable = format!("CHRONIK_{}", theirs.replace('.', "_")).to_uppercase();
        if written == theirs || key == theirs || written == variable {
            return Some(ours);
        }
    }
    None
}

/// Returns the candidate with the smallest edit distance to the input, unless it differs too much.
pub(crate) fn nearest<'a>(
    written: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|candidate| (strsim::damerau_levenshtein(written, candidate), candidate))
        .filter(|(differences, candidate)| *differences * 2 <= candidate.len().max(written.len()))
        .min_by_key(|(differences, _)| *differences)
        .map(|(_, candidate)| candidate)
}

/// Formats the suggestion as a hint for an error message.
pub(crate) fn did_you_mean<'a>(
    written: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> String {
    if let Some(key) = translate_name(written) {
        return format!("see `chronik-server config explain {key}` for the key to use instead");
    }

    match nearest(written, candidates) {
        Some(candidate) => format!("did you mean `{candidate}`?"),
        None => "`chronik-server config default` shows every key".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::definition::find;

    #[test]
    fn every_translation_is_a_key() {
        for &(_, ours) in CHRONIK_STREAM_NAMES {
            assert!(find(ours).is_some(), "{ours}");
        }
    }

    #[test]
    fn a_name_of_chronik_stream_points_to_our_key() {
        for (written, ours) in [
            ("raft.election_timeout_ms", "peer.failure_timeout"),
            ("storage.s3_bucket", "object_store.url"),
            ("peers", "cluster.peers"),
            ("CHRONIK_CLUSTER_ENABLED", "cluster.peers"),
            ("CHRONIK_KAFKA_PORT", "kafka.listen"),
        ] {
            let hint = did_you_mean(written, ["raft.election_ticks", "peer"]);
            assert!(hint.contains(ours), "{written}: {hint}");
        }
    }
}
