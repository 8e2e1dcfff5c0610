//! The child process that evaluates a jq expression.

use std::io::{self, BufRead};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{process, thread};

use jaq_core::data::JustLut;
use jaq_core::load::parse::{BinaryOp, Def, Term};
use jaq_core::load::{self, Arena, File, Loader, lex::StrPart};
use jaq_core::path::Part;
use jaq_core::{Compiler, Ctx, Vars};
use jaq_json::Val;
use regex_lite::{Captures, Regex};
use rustix::process::{Resource, Rlimit, setrlimit};

use super::{EXIT_TIMEOUT, Judgement, MAX_MEMORY_BYTES, MAX_SECONDS, WORKER_FLAG, comparison};
use crate::output::print;

type Program = jaq_core::Filter<JustLut<Val>>;

/// The fields of an expression's input.
const FIELDS: [&str; 8] = [
    "key",
    "value",
    "headers",
    "partition",
    "offset",
    "timestamp",
    "timestamp_ms",
    "error",
];

/// The name under which the rewritten expression is defined.
const CONDITION: &str = "_where";

static IS_BUSY: AtomicBool = AtomicBool::new(true);
static BUSY_SECONDS: AtomicU32 = AtomicU32::new(0);

/// If this process was started as the child of a filter, serves its parent and exits.
pub(crate) fn run_filter_if_requested() {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_none_or(|first| first != WORKER_FLAG) {
        return;
    }
    let expression = arguments.next().unwrap_or_default();

    for (resource, bytes) in [(Resource::Data, MAX_MEMORY_BYTES), (Resource::Core, 0)] {
        // This fails only where a lower limit is in force.
        _ = setrlimit(
            resource,
            Rlimit {
                current: Some(bytes),
                maximum: Some(bytes),
            },
        );
    }
    thread::spawn(exit_when_stuck);

    match compile(&expression.to_string_lossy()) {
        Ok(program) => serve(&program),
        Err(problem) => respond(&[Judgement::Error(problem)]),
    }
    process::exit(0);
}

/// The child keeps its own time, so that it also ends if the parent was killed.
fn exit_when_stuck() {
    loop {
        thread::sleep(Duration::from_secs(1));
        if IS_BUSY.load(Ordering::Relaxed)
            && BUSY_SECONDS.fetch_add(1, Ordering::Relaxed) >= MAX_SECONDS
        {
            process::exit(EXIT_TIMEOUT);
        }
    }
}

fn serve(program: &Program) {
    respond(&[Judgement::Yes]);

    let mut judgements = Vec::new();
    for document in io::stdin().lock().split(b'\n') {
        let Ok(document) = document else { return };
        if document.is_empty() {
            respond(&judgements);
            judgements.clear();
            continue;
        }

        BUSY_SECONDS.store(0, Ordering::Relaxed);
        IS_BUSY.store(true, Ordering::Relaxed);
        judgements.push(evaluate(program, &document));
        IS_BUSY.store(false, Ordering::Relaxed);
    }
}

fn respond(judgements: &[Judgement]) {
    IS_BUSY.store(false, Ordering::Relaxed);
    let line = serde_json::to_string(judgements).expect("judgements serialize to JSON");
    // If the parent is gone, the input ends too.
    _ = print(&(line + "\n"));
}

fn compile(expression: &str) -> Result<Program, String> {
    let Some(mut condition) = load::parse(expression, |parser| parser.term()) else {
        let problem = find_syntax_error(expression);
        return Err(problem.unwrap_or_else(|| "it cannot import modules".to_owned()));
    };
    check_condition(&condition)?;
    check_result(&condition)?;
    comparison::rewrite(&mut condition, false);

    // jaq takes a program only as text, but definitions also as syntax trees.
    let library: Vec<Def<&'static str>> = jaq_core::defs()
        .chain(jaq_std::defs())
        .chain(jaq_json::defs())
        .collect();
    let mut definitions: Vec<Def<&str>> = library;
    definitions.push(Def {
        name: CONDITION,
        args: Vec::new(),
        body: condition,
    });
    let functions = jaq_core::funs::<JustLut<Val>>()
        .chain(jaq_std::funs())
        .chain(jaq_json::funs())
        .chain(comparison::list_functions());

    let arena = Arena::default();
    let file = File {
        code: CONDITION,
        path: (),
    };
    let Ok(modules) = Loader::new(definitions).load(&arena, file) else {
        unreachable!("a name alone is a valid program");
    };

    let compiled = Compiler::<&str, JustLut<Val>>::default()
        .with_funs(functions)
        .compile(modules);
    compiled.map_err(|errors| {
        let undefined = errors.iter().flat_map(|(_, undefined)| undefined);
        let names: Vec<&str> = undefined.map(|(name, _)| *name).collect();
        format!(
            "{} is not defined; a field begins with a dot, and a string needs double quotes",
            names.join(", ")
        )
    })
}

fn find_syntax_error(expression: &str) -> Option<String> {
    let arena = Arena::default();
    let file = File {
        code: expression,
        path: (),
    };
    let errors = Loader::new([]).load(&arena, file).err()?;
    let (_, error) = errors.first()?;
    describe_syntax_error(error)
}

fn describe_syntax_error(error: &load::Error<&str>) -> Option<String> {
    let (expected, found): (&str, &str) = match error {
        load::Error::Io(_) => return None,
        load::Error::Lex(errors) => errors
            .first()
            .map(|(expected, found)| (expected.as_str(), *found))?,
        load::Error::Parse(errors) => errors
            .first()
            .map(|(expected, found)| (expected.as_str(), *found))?,
    };
    if found.is_empty() {
        return Some(format!("expected {expected} at the end"));
    }
    Some(format!("expected {expected} at `{found:.40}`"))
}

/// Refuses three mistakes that are valid jq: `.value.id = 7` and `.value.id == 7 or 8`, which select every record, and
/// `.total < 100`, which selects none. It looks only at the terms whose input is the record itself.
fn check_condition(term: &Term<&str>) -> Result<(), String> {
    match term {
        Term::BinOp(_, BinaryOp::Assign, _) => Err("= assigns; compare with ==".to_owned()),
        Term::BinOp(_, BinaryOp::Pipe(_), right)
            if matches!(**right, Term::BinOp(_, BinaryOp::Assign, _)) =>
        {
            check_condition(right)
        }
        _ if has_bare_alternative(term) => Err(
            "a value alone is always true; repeat the comparison, as in .value.id == 7 or .value.id == 8"
                .to_owned(),
        ),
        Term::BinOp(left, BinaryOp::Pipe(_), _) => check_condition(left),
        Term::BinOp(
            left,
            BinaryOp::And | BinaryOp::Or | BinaryOp::Alt | BinaryOp::Cmp(_) | BinaryOp::Math(_),
            right,
        ) => {
            check_condition(left)?;
            check_condition(right)
        }
        Term::TryCatch(body, _) => check_condition(body),
        Term::Call("select", arguments) => arguments.iter().try_for_each(check_condition),
        Term::Path(start, path) => {
            if matches!(**start, Term::Id)
                && let Some((Part::Index(Term::Str(None, parts)), _)) = path.0.first()
                && let [StrPart::Str(name)] = parts.as_slice()
                && !FIELDS.contains(name)
            {
                return Err(format!(
                    "a record has no .{name}; try .value.{name}, or one of .{}",
                    FIELDS.join(" .")
                ));
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Refuses a result that can never be false, such as a condition that a script has quoted twice.
fn check_result(term: &Term<&str>) -> Result<(), String> {
    let problem = match term {
        Term::BinOp(left, BinaryOp::Pipe(_), right) => {
            // A filter such as `select` decides by having no output.
            if matches!(**left, Term::Id | Term::Path(..)) {
                return check_result(right);
            }
            return Ok(());
        }
        Term::Str(None, _) => "a string is always true; remove the quotes around the condition",
        Term::Arr(_) => "an array is always true; remove the brackets around the condition",
        Term::Obj(_) => "an object is always true; compare each field with ==",
        Term::BinOp(_, BinaryOp::Update | BinaryOp::UpdateMath(_), _) => {
            "an assignment is always true; compare with == or !="
        }
        _ => return Ok(()),
    };
    Err(problem.to_owned())
}

/// Whether a comparison is followed by `or` or a comma, and then by a mere number or string.
fn has_bare_alternative(term: &Term<&str>) -> bool {
    match term {
        Term::BinOp(_, BinaryOp::Pipe(_), right) => has_bare_alternative(right),
        Term::BinOp(left, BinaryOp::Or | BinaryOp::Comma, right) => {
            let follows_comparison = matches!(**left, Term::BinOp(_, BinaryOp::Cmp(_), _));
            let is_value = matches!(**right, Term::Num(_) | Term::Str(None, _));
            (follows_comparison && is_value) || has_bare_alternative(left)
        }
        _ => false,
    }
}

/// A record is selected if any output is neither false nor null, as with jq's `select`.
fn evaluate(program: &Program, document: &[u8]) -> Judgement {
    let parsed = jaq_json::read::parse_single(document)
        .or_else(|_| jaq_json::read::parse_single(replace_lone_surrogates(document).as_bytes()));
    let input = match parsed {
        Ok(input) => input,
        Err(error) => return Judgement::Error(format!("not JSON: {error}")),
    };

    let context = Ctx::<JustLut<Val>>::new(&program.lut, Vars::new([]));
    for output in program.id.run((context, input)) {
        match output {
            Ok(Val::Null | Val::Bool(false)) => {}
            Ok(_) => return Judgement::Yes,
            Err(exception) => {
                let message = match exception.get_err() {
                    Ok(error) => error.to_string(),
                    Err(_) => "the expression halted".to_owned(),
                };
                return Judgement::Error(format!("{message:.200}"));
            }
        }
    }
    Judgement::No
}

/// JavaScript writes half of a surrogate pair where it has cut a string short. jq reads that as U+FFFD, but jaq refuses it.
fn replace_lone_surrogates(document: &[u8]) -> String {
    let escapes = Regex::new(r"(?i)\\\\|\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)")
        .expect("the expression is valid");
    let text = String::from_utf8_lossy(document);
    let replaced = escapes.replace_all(&text, |found: &Captures<'_>| match found.get(1) {
        Some(_) => char::REPLACEMENT_CHARACTER.to_string(),
        None => found[0].to_owned(),
    });
    replaced.into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_exact_and_any_true_output_selects() {
        let document = br#"{"value":{"id":9007199254740993,"total":100.10,"tags":["a","b"]}}"#;
        for (expression, expected) in [
            (".value.id == 9007199254740993", Judgement::Yes),
            (".value.id == 9007199254740992", Judgement::No),
            ("select(.value | .total > 100)", Judgement::Yes),
            (r#".value.tags[] | test("^B"; "i")"#, Judgement::Yes),
            (".value.missing", Judgement::No),
            ("halt", Judgement::Error("the expression halted".to_owned())),
        ] {
            let program = compile(expression).unwrap();
            assert_eq!(evaluate(&program, document), expected, "{expression}");
        }
    }

    #[test]
    fn a_missing_field_selects_only_if_the_expression_asks_for_null() {
        let document = br#"{"key":null,"value":{"total":5,"note":null,"lines":[{"count":2}]}}"#;
        for (expression, expected) in [
            (".value.totl < 10", Judgement::No),
            ("10 >= .value.totl", Judgement::No),
            (".value.totl + 1 < 10", Judgement::No),
            (".value.total + .value.tx + 1 < 10", Judgement::No),
            ("(.value.totl >= 10) == false", Judgement::No),
            ("(.value.total >= 10) == false", Judgement::Yes),
            (".value.total + 1 + 2 == 8", Judgement::Yes),
            ("select(.value.total < 10) | {key}", Judgement::Yes),
            (".value.note <= 10", Judgement::No),
            (r#".value.stat != "paid""#, Judgement::No),
            (".value.a == .value.b", Judgement::No),
            (".key.id < 10", Judgement::No),
            (".value.totl >= 10 | not", Judgement::No),
            (".value | .totl > 9 or .total > 9 | not", Judgement::No),
            ("try (.value.totl < 10)", Judgement::No),
            ("select(.value.totl < 10)", Judgement::No),
            ("any(.value.lines[]; .cont < 3)", Judgement::No),
            ("def small: . < 10; .value.totl | small", Judgement::No),
            ("if .value.totl < 10 then 1 else false end", Judgement::No),
            (".value.total < 10", Judgement::Yes),
            (".value.total <= 5 and .value.total >= 5.0", Judgement::Yes),
            (".value.total >= 10 | not", Judgement::Yes),
            (r#".value.total != "5""#, Judgement::Yes),
            (".value.totl < 10 or .value.total < 10", Judgement::Yes),
            (".value.totl > 9 and .value.total > 9 | not", Judgement::Yes),
            (".value.totl == null and null != .value", Judgement::Yes),
            ("(.value.totl // 0) < 10", Judgement::Yes),
            (".value.totl | not", Judgement::Yes),
            (".value.total == (4, 5)", Judgement::Yes),
            ("any(.value.lines[]; .count < 3)", Judgement::Yes),
        ] {
            let program = compile(expression).unwrap();
            assert_eq!(evaluate(&program, document), expected, "{expression}");
        }
    }

    #[test]
    fn a_string_is_not_larger_than_a_number() {
        let program = compile(".value > 100").unwrap();
        let judgement = evaluate(&program, br#"{"value":"2026-11-21"}"#);
        assert!(matches!(judgement, Judgement::Error(error) if error.contains("types differ")));
    }

    #[test]
    fn a_mistake_is_named() {
        for (expression, expected) in [
            (".value.total >", "at the end"),
            (".value.state == PAID", "PAID is not defined"),
            (".offset > 1 and .total < 100", "try .value.total"),
            ("try (.total < 100)", "try .value.total"),
            (".value.id = 7", "compare with =="),
            (".value | .id = 7", "compare with =="),
            (r#".value.state == "paid" or "sent""#, "always true"),
            (".value | .id == 7 or 8", "always true"),
            (r#"".value.id == 7""#, "remove the quotes"),
            ("[.value.id == 7]", "remove the brackets"),
            (".value | {id: 7}", "an object is always true"),
            (".value.id |= 7", "an assignment is always true"),
            (".value.id == 7, 8, 9", "always true"),
        ] {
            let problem = compile(expression).err().unwrap();
            assert!(problem.contains(expected), "{expression}: {problem}");
        }
    }
}
