//! Comparisons that do not select a record by accident.
//!
//! In jq, a missing field is null, and all values have one order: null, booleans, numbers, strings. So `.value.totl < 10`
//! is true for every record, and so is `.value.date > 0` if dates are strings. Here, as in SQL, neither a comparison with
//! null nor its negation holds, and ordering values of different types is an error.

use std::mem::{discriminant, take};

use jaq_core::data::JustLut;
use jaq_core::load::parse::{BinaryOp, Term};
use jaq_core::native::{self, Fun, bome, v};
use jaq_core::ops::{Cmp, Math};
use jaq_core::{Cv, RunPtr, ValXs};
use jaq_json::{Error, Val};

type Data = JustLut<Val>;

const ADD: &str = "+";

/// Replaces each comparison with a call of the function that is named after its operator. A comparison with a literal
/// `null` stays, since it asks whether a field is missing.
///
/// `is_negated` says whether `| not` inverts the term. A comparison with null then yields true, to end up false.
pub(super) fn rewrite(term: &mut Term<&str>, is_negated: bool) {
    match term {
        Term::BinOp(left, BinaryOp::Cmp(operator), right) => {
            let inverts_left = matches!(operator, Cmp::Eq) && is_call(right, "false");
            rewrite(left, inverts_left && !is_negated);
            rewrite(right, false);
            if is_call(left, "null") || is_call(right, "null") {
                return;
            }

            rewrite_sums(left);
            rewrite_sums(right);
            let if_null = Term::Call(if is_negated { "true" } else { "false" }, Vec::new());
            let arguments = vec![take(&mut **left), take(&mut **right), if_null];
            *term = Term::Call(operator.as_str(), arguments);
        }
        Term::BinOp(left, BinaryOp::Pipe(None), right) if is_call(right, "not") => {
            rewrite(left, !is_negated);
        }
        Term::BinOp(left, operator, right) => {
            let is_logical = matches!(operator, BinaryOp::And | BinaryOp::Or);
            let is_pipe = matches!(operator, BinaryOp::Pipe(_));
            rewrite(left, is_negated && is_logical);
            rewrite(right, is_negated && (is_logical || is_pipe));
        }
        Term::TryCatch(body, _) => rewrite(body, is_negated),
        Term::Arr(Some(inner)) | Term::Label(_, inner) | Term::Path(inner, _) => {
            rewrite(inner, false);
        }
        Term::Call(_, arguments) | Term::Fold(_, _, _, arguments) => {
            for argument in arguments {
                rewrite(argument, false);
            }
        }
        Term::IfThenElse(branches, otherwise) => {
            for (condition, consequence) in branches {
                rewrite(condition, false);
                rewrite(consequence, is_negated);
            }
            if let Some(otherwise) = otherwise {
                rewrite(otherwise, is_negated);
            }
        }
        Term::Def(definitions, body) => {
            for definition in definitions {
                rewrite(&mut definition.body, false);
            }
            rewrite(body, is_negated);
        }
        _ => {}
    }
}

/// In jq, `null + 1` is 1. In the operand of a comparison it is null. All other arithmetic with null is an error.
fn rewrite_sums(term: &mut Term<&str>) {
    let Term::BinOp(left, BinaryOp::Math(operator), right) = term else {
        return;
    };
    rewrite_sums(left);
    rewrite_sums(right);
    if matches!(operator, Math::Add) {
        *term = Term::Call(ADD, vec![take(&mut **left), take(&mut **right)]);
    }
}

fn is_call(term: &Term<&str>, function: &str) -> bool {
    matches!(term, Term::Call(name, _) if *name == function)
}

/// The functions that [`rewrite`] calls.
pub(super) fn list_functions() -> impl Iterator<Item = Fun<Data>> {
    let functions: [native::Filter<RunPtr<Data>>; 7] = [
        (ADD, v(2), |call| calculate(call, Math::Add)),
        (Cmp::Lt.as_str(), v(3), |call| compare(call, Cmp::Lt)),
        (Cmp::Le.as_str(), v(3), |call| compare(call, Cmp::Le)),
        (Cmp::Gt.as_str(), v(3), |call| compare(call, Cmp::Gt)),
        (Cmp::Ge.as_str(), v(3), |call| compare(call, Cmp::Ge)),
        (Cmp::Eq.as_str(), v(3), |call| compare(call, Cmp::Eq)),
        (Cmp::Ne.as_str(), v(3), |call| compare(call, Cmp::Ne)),
    ];
    functions.into_iter().map(native::run::<Data>)
}

fn calculate<'a>(call: Cv<'a, Data>, operator: Math) -> ValXs<'a, Val> {
    let (mut context, _) = call;
    let right: Val = context.pop_var();
    let left: Val = context.pop_var();
    if matches!(left, Val::Null) || matches!(right, Val::Null) {
        return bome(Ok(Val::Null));
    }
    bome(operator.run(left, right))
}

fn compare<'a>(call: Cv<'a, Data>, operator: Cmp) -> ValXs<'a, Val> {
    let (mut context, _) = call;
    let if_null: Val = context.pop_var();
    let right: Val = context.pop_var();
    let left: Val = context.pop_var();
    if matches!(left, Val::Null) || matches!(right, Val::Null) {
        return bome(Ok(if_null));
    }

    let is_ordering = !matches!(operator, Cmp::Eq | Cmp::Ne);
    if is_ordering && discriminant(&left) != discriminant(&right) {
        let operator = operator.as_str();
        let problem = format!("the types differ in {left} {operator} {right}");
        return bome(Err(Error::str(problem)));
    }
    bome(Ok(Val::Bool(operator.run(&left, &right))))
}
