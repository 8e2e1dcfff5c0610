//! Suggests the valid name that the user probably meant.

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
    match nearest(written, candidates) {
        Some(candidate) => format!("did you mean `{candidate}`?"),
        None => "`chronik-server config default` shows every key".to_owned(),
    }
}
