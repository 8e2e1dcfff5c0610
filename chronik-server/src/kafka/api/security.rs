//! Logic shared by the APIs that read and change the catalog's security state.

use std::time::Duration;

use chronik_core::security::{Security, SecurityError};

use super::changes;
use crate::audit::Change;
use crate::broker::{SecurityChangeError, SecurityChanges};
use crate::kafka::error_code::{Rejection, rejection};
use crate::kafka::request_context::RequestContext;

/// These requests carry no timeout of their own.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn current_state(context: &RequestContext) -> Security {
    context.broker().view().catalog.security.clone()
}

pub(super) fn changes(context: &RequestContext) -> SecurityChanges<'_> {
    context.broker().security(CHANGE_TIMEOUT)
}

/// One result for each of `count` items, also if the request failed as a whole.
pub(super) fn item_results<T: Clone>(
    results: Result<Vec<Result<T, SecurityError>>, SecurityChangeError>,
    count: usize,
) -> Vec<Result<T, Rejection>> {
    match results {
        Ok(items) => items
            .into_iter()
            .map(|item| item.map_err(rejection))
            .collect(),
        Err(error) => vec![Err(rejection(error)); count],
    }
}

/// Ends a change that has an event for each valid item.
pub(super) fn finish<T>(change: Change, results: &[Result<T, Rejection>], is_valid: &[bool]) {
    let submitted = results.iter().zip(is_valid).filter(|(_, valid)| **valid);
    let errors = submitted.map(|(result, _)| changes::error_of(result));
    changes::finish(change, errors);
}
