//! DescribeClientQuotas and AlterClientQuotas (KIP-546). `kafka::quota` enforces what they store.

use chronik_core::security::{QuotaChange, QuotaEntity, QuotaFilter, QuotaValues, SecurityError};
use kafka_protocol::messages::alter_client_quotas_request::{EntryData, OpData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
    describe_client_quotas_response as described,
};

use super::convert::{code_and_message, repeated, text};
use super::{changes, security};
use crate::audit::Event;
use crate::kafka::error_code::{Rejection, rejection};
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn describe(
    context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let state = security::current_state(context);
    let components = request
        .components
        .iter()
        .map(|part| (&*part.entity_type, part.match_type, part._match.as_deref()));
    let filter = QuotaFilter::from_wire(components, request.strict).map_err(rejection);
    let entries = filter.map(|filter| {
        let quotas = state.quotas().iter();
        let matching = quotas.filter(|(entity, _)| filter.matches(entity));
        matching.map(description).collect()
    });
    describe_response(entries)
}

pub(in crate::kafka) fn describe_response(
    entries: Result<Vec<described::EntryData>, Rejection>,
) -> DescribeClientQuotasResponse {
    let (error, message) = code_and_message(&entries);
    DescribeClientQuotasResponse::default()
        .with_error_code(error)
        .with_error_message(message)
        .with_entries(entries.ok())
}

fn description((entity, values): (&QuotaEntity, &QuotaValues)) -> described::EntryData {
    let parts = entity.parts().map(|(entity_type, name)| {
        described::EntityData::default()
            .with_entity_type(text(entity_type.name()))
            .with_entity_name(name.map(text))
    });
    let values = values.iter().map(|(key, value)| {
        described::ValueData::default()
            .with_key(text(key.name()))
            .with_value(value)
    });
    described::EntryData::default()
        .with_entity(parts.collect())
        .with_values(values.collect())
}

pub(in crate::kafka) async fn alter(
    context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let quotas = parse_entries(&request.entries);
    let is_valid: Vec<bool> = quotas.iter().map(Result::is_ok).collect();
    let mut change = None;
    if !request.validate_only {
        let events = quotas
            .iter()
            .zip(&request.entries)
            .filter_map(|(quota, entry)| Some(event(context, quota.as_ref().ok()?, entry)));
        match changes::begin(context, events.collect()).await {
            Ok(begun) => change = Some(begun),
            Err(rejection) => return refuse_alter(&request, rejection),
        }
    }

    let submit = security::changes(context).dry_run(request.validate_only);
    let results = security::item_results(submit.alter_quotas(quotas).await, is_valid.len());
    if let Some(change) = change {
        security::finish(change, &results, &is_valid);
    }
    alter_response(&request, results)
}

pub(in crate::kafka) fn refuse_alter(
    request: &AlterClientQuotasRequest,
    rejection: Rejection,
) -> AlterClientQuotasResponse {
    alter_response(request, std::iter::repeat(Err(rejection)))
}

/// Clients find a result by its entity, so that is echoed as it was spelled.
fn alter_response(
    request: &AlterClientQuotasRequest,
    results: impl IntoIterator<Item = Result<(), Rejection>>,
) -> AlterClientQuotasResponse {
    let entries = request.entries.iter().zip(results).map(|(entry, result)| {
        let parts = entry.entity.iter().map(|part| {
            altered::EntityData::default()
                .with_entity_type(part.entity_type.clone())
                .with_entity_name(part.entity_name.clone())
        });
        let (error, message) = code_and_message(&result);
        altered::EntryData::default()
            .with_error_code(error)
            .with_error_message(message)
            .with_entity(parts.collect())
    });
    AlterClientQuotasResponse::default().with_entries(entries.collect())
}

fn parse_entries(entries: &[EntryData]) -> Vec<Result<QuotaChange, SecurityError>> {
    let entity_of = |entry: &EntryData| {
        let parts = entry.entity.iter();
        QuotaEntity::new(parts.map(|part| (&*part.entity_type, part.entity_name.as_deref())))
    };
    let entities: Vec<_> = entries.iter().map(entity_of).collect();
    let duplicates = repeated(entities.iter().flatten().cloned());
    let changes = entities.into_iter().zip(entries).map(|(entity, entry)| {
        let entity = entity?;
        if duplicates.binary_search(&entity).is_ok() {
            let message = format!("the request names {entity} more than once");
            return Err(SecurityError::Invalid(message));
        }
        let values = entry.ops.iter();
        let values = values.map(|op| (&*op.key, if op.remove { None } else { Some(op.value) }));
        QuotaChange::new(entity, values)
    });
    changes.collect()
}

fn event(context: &RequestContext, change: &QuotaChange, entry: &EntryData) -> Event {
    let describe = |op: &OpData| {
        if op.remove {
            format!("remove {}", op.key)
        } else {
            format!("set {}={}", op.key, op.value)
        }
    };
    let detail = Vec::from_iter(entry.ops.iter().map(describe)).join(", ");
    changes::event(context, format_args!("quota:{}", change.entity())).detail(detail)
}
