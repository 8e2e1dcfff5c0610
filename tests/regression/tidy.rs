//! The rules of this repository that a machine can check, each with a small test of the check itself.

mod layers;
mod source;

use std::fs;
use std::path::{Path, PathBuf};

use xtask::workspace_dir;

use crate::support::checkout::files_below;
use layers::Layers;
use source::{Source, impl_files, is_identifier_char};

/// What `chronik-core` may depend on: nothing that does I/O, reads the clock or generates randomness.
const CORE_DEPENDENCIES: [&str; 13] = [
    "bytes",
    "chronik-analysis",
    "chronik-fault",
    "chronik-records",
    "chronik-regex",
    "imbl",
    "postcard",
    "protobuf",
    "raft",
    "serde",
    "siphasher",
    "slog",
    "thiserror",
];
/// What the sources of `chronik-core` may not name.
const CORE_FORBIDDEN: [&str; 8] = [
    "tokio::",
    "std::fs",
    "std::net",
    "std::thread",
    "Instant::now",
    "SystemTime",
    "rand::",
    "std::io::stdin",
];
const ENVIRONMENT_READS: [&str; 4] = ["env::var(", "env::var_os(", "env::vars(", "env::vars_os("];
/// The ways to learn where the checkout is, or to run its tools.
const CHECKOUT_REFERENCES: [&str; 6] = [
    "CARGO_MANIFEST_DIR",
    "CARGO_TARGET_DIR",
    "workspace_dir(",
    "target_dir(",
    "Command::new(\"cargo\")",
    "Command::new(\"git\")",
];
const UNBOUNDED_CHANNELS: [&str; 6] = [
    "unbounded_channel",
    "mpsc::channel::<",
    "std::sync::mpsc::channel",
    "flume::unbounded",
    "crossbeam_channel::unbounded",
    "async_channel::unbounded",
];

/// The top-level modules of `chronik-server`.
const SERVER_LAYERS: Layers = Layers {
    crate_src: "chronik-server/src",
    parent: &[],
    layers: &[
        &[
            "chaos",
            "clock",
            "config",
            "executor",
            "limits",
            "progress",
            "telemetry",
        ],
        &[
            "accept", "audit", "bucket", "deletion", "storage", "tls", "traffic",
        ],
        &["metadata", "peer", "remote", "rpc"],
        &["shard"],
        &["broker"],
        &["auth", "backup", "cluster", "coordinator", "repair", "tier"],
        &["admin", "kafka"],
        &["node"],
    ],
    same_layer_imports: &[
        // Fault injection can shift the wall clock.
        ("clock", "chaos"),
        // Only `config` reads the environment, which also selects the injected faults.
        ("config", "chaos"),
        // The memory budgets include fixed limits.
        ("config", "limits"),
        // The digest of warnings records when they were logged.
        ("telemetry", "clock"),
        // Logging is set up from the `log` section.
        ("telemetry", "config"),
        // Reloads of certificates are audited.
        ("tls", "audit"),
        // Requests are sent over the transport, which treats them as bytes.
        ("rpc", "peer"),
        // A snapshot includes the offsets of consumer groups.
        ("backup", "coordinator"),
    ],
};
/// The parts of a shard.
const SHARD_LAYERS: Layers = Layers {
    crate_src: "chronik-server/src",
    parent: &["shard"],
    layers: &[
        &[
            "creations",
            "history",
            "request",
            "settings",
            "waiter",
            "wal_records",
        ],
        &["session_marks"],
        &["replica"],
        &["event"],
        &[
            "acks",
            "backpressure",
            "catalog_publisher",
            "commit_notifier",
            "producer_accounts",
            "damage",
            "discards",
            "inboxes",
            "incomplete",
            "lateness",
            "peer_io",
            "read_index",
            "readiness",
            "recovery",
            "snapshot_source",
            "tail_cache",
            "transactions",
        ],
        &[
            "catch_up",
            "elections",
            "log_io",
            "metadata_service",
            "offline",
            "reads",
            "scrubber",
        ],
        &["health", "inspect", "maintenance", "repairs", "stopped_log"],
        &["full_peers", "leader_updates", "router", "tiering"],
        &["event_loop", "tests"],
    ],
    same_layer_imports: &[],
};
/// The top-level modules of `chronik-core`.
const CORE_LAYERS: Layers = Layers {
    crate_src: "crates/chronik-core/src",
    parent: &[],
    layers: &[
        &["buffers", "ids", "pool", "time", "wire"],
        &[
            "budget",
            "deletion",
            "feature",
            "lane",
            "shard",
            "throttle",
            "transaction",
        ],
        &["raft", "security"],
        &["catalog"],
        &["partition"],
        &[
            "compaction",
            "coordinator",
            "discovery",
            "election",
            "fetch_session",
            "hibernation",
            "repair",
            "tier",
        ],
        &["consumer_group", "plan", "transaction_coordinator"],
        &["membership"],
    ],
    same_layer_imports: &[],
};
/// The top-level modules of `chronikctl`.
const CTL_LAYERS: Layers = Layers {
    crate_src: "chronikctl/src",
    parent: &[],
    layers: &[
        &["clock", "exit", "pattern"],
        &["output"],
        &["args"],
        &["config", "kafka"],
        &["session"],
        &["cluster"],
        &["diagnosis", "records"],
        &["views"],
        &["change"],
        &["cli", "commands", "complete", "help", "tui"],
        &["golden", "usage", "watch"],
    ],
    same_layer_imports: &[
        // The command line dispatches to the commands and the dashboard.
        ("cli", "commands"),
        ("cli", "tui"),
        // The help names the flags that each row of the table of commands uses.
        ("cli", "help"),
        ("help", "commands"),
        // The dashboard runs its actions through the command line, and takes their `CommandOutput`.
        ("tui", "cli"),
        ("tui", "commands"),
        // The tests of a command parse its flags.
        ("commands", "cli"),
        // Completion follows the command line's definition, and `completions` prints the script that calls it.
        ("complete", "cli"),
        ("commands", "complete"),
    ],
};
/// Helpers of one directory of tests whose only tests check the helper itself.
const HELPERS_WITH_TESTS: [&str; 2] = ["ctl/contract/text.rs", "monitoring/stack.rs"];
const MAX_IMPL_FILES: usize = 2;
const PROGRAMS: [&str; 5] = [
    "chronik-bench",
    "chronik-chaos",
    "chronik-server",
    "chronikctl",
    "xtask",
];
/// Words that stand in for an actor (the leader, a client) or for a standard term (listener, timeout).
const BANNED_WORDS: &str =
    "somebody nobody whoever everybody anybody door doors heir heirs patience";
const TEXT_FILES: [&str; 9] = [
    ".rs", ".md", ".toml", ".proto", ".py", ".java", ".sh", ".txt", ".json",
];

#[test]
fn rule_1_the_core_does_no_io() {
    let dir = workspace_dir().join("crates/chronik-core");
    let manifest = read(&dir.join("Cargo.toml"));
    let foreign: Vec<String> = dependencies(&manifest)
        .into_iter()
        .filter(|name| !CORE_DEPENDENCIES.contains(&name.as_str()))
        .collect();
    assert!(foreign.is_empty(), "chronik-core depends on {foreign:?}");

    assert_clean(
        "chronik-core",
        &sources_below(&dir.join("src")),
        &CORE_FORBIDDEN,
    );
}

#[test]
fn rule_2_the_environment_is_read_in_one_place_of_a_program() {
    let is_exempt = |path: &Path| {
        let text = path.display().to_string();
        text.ends_with("/config.rs")
            || text.ends_with("/build.rs")
            || text.contains("/xtask/")
            || text.contains("/tests/")
    };

    let sources: Vec<PathBuf> = all_sources()
        .into_iter()
        .filter(|path| !is_exempt(path))
        .collect();
    assert_clean("environment", &sources, &ENVIRONMENT_READS);
}

#[test]
fn rule_3_every_channel_is_bounded() {
    let sources: Vec<PathBuf> = all_sources()
        .into_iter()
        .filter(|path| !path.ends_with("tests/regression/tidy.rs"))
        .collect();
    assert_clean("channels", &sources, &UNBOUNDED_CHANNELS);
}

#[test]
fn rule_4_every_package_takes_the_lints_of_the_workspace() {
    for manifest in files_below(&workspace_dir(), "Cargo.toml") {
        let text = read(&manifest);
        let is_package = text.contains("[package]");
        assert!(
            !is_package || takes_workspace_lints(&text),
            "{} lacks: [lints] workspace = true",
            manifest.display()
        );
    }
}

#[test]
fn rule_5_every_file_says_what_it_is_for() {
    for source in all_sources() {
        assert!(
            opens_with_a_sentence(&read(&source)),
            "{} does not open with a `//!` sentence",
            source.display()
        );
    }
}

#[test]
fn rule_6_server_modules_import_only_from_lower_layers() {
    assert_layered(&SERVER_LAYERS);
}

#[test]
fn rule_6_shard_modules_import_only_from_lower_layers() {
    assert_layered(&SHARD_LAYERS);
}

#[test]
fn rule_6_core_modules_import_only_from_lower_layers() {
    assert_layered(&CORE_LAYERS);
}

#[test]
fn rule_6_chronikctl_modules_import_only_from_lower_layers() {
    // A file of tests may use higher layers, for example to parse the command line that a finding suggests.
    let mut sources = read_crate(&workspace_dir().join(CTL_LAYERS.crate_src));
    sources.retain(|source| !source.name().ends_with("tests.rs"));

    let violations = CTL_LAYERS.find_violations(&sources);
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn rule_6_no_command_or_screen_imports_a_command_or_the_kafka_protocol() {
    let root = workspace_dir().join(CTL_LAYERS.crate_src);
    let found = imports_of_commands(&read_crate(&root));
    assert!(
        found.is_empty(),
        "move what they share to a lower layer: {found:#?}"
    );

    for directory in ["commands", "tui"] {
        assert_clean(
            directory,
            &sources_below(&root.join(directory)),
            &["kafka_protocol"],
        );
    }
}

#[test]
fn rule_7_no_program_depends_on_another() {
    for program in PROGRAMS {
        let manifest = read(&workspace_dir().join(program).join("Cargo.toml"));
        for dependency in dependencies(&manifest) {
            assert!(
                !PROGRAMS.contains(&dependency.as_str()),
                "{program} depends on {dependency}"
            );
        }
    }
}

#[test]
fn rule_8_a_type_is_implemented_in_at_most_two_files() {
    let mut type_count = 0;
    let mut scattered = Vec::new();
    for root in crate_roots() {
        let sources = read_crate(&root);
        for ((file, name), files) in impl_files(&sources) {
            type_count += 1;
            if files.len() > MAX_IMPL_FILES {
                scattered.push(format!(
                    "{name} of {}: {files:?}",
                    root.join(file).display()
                ));
            }
        }
    }

    assert!(type_count > 0, "no `impl` block was found");
    assert!(scattered.is_empty(), "{}", scattered.join("\n"));
}

#[test]
fn rule_9_banned_words_are_not_used() {
    let files = TEXT_FILES
        .iter()
        .flat_map(|ending| files_below(&workspace_dir(), ending));
    let mut found = Vec::new();
    for file in files.filter(|path| !path.ends_with("tests/regression/tidy.rs")) {
        let lines = lines_with_banned_words(&read(&file));
        found.extend(
            lines
                .iter()
                .map(|line| format!("{}:{line}", file.display())),
        );
    }

    assert!(found.is_empty(), "one of `{BANNED_WORDS}` is in {found:#?}");
}

/// A program runs on machines that do not have the checkout. What it needs at run time is embedded in it.
#[test]
fn rule_10_an_installed_program_looks_for_nothing_in_the_checkout() {
    let root = workspace_dir();
    let mut found = Vec::new();
    for source in all_sources() {
        let relative = source.strip_prefix(&root).expect("a path in the checkout");
        if !is_installed(relative) {
            continue;
        }

        let text = read(&source);
        for offence in offences(without_test_module(&text), &CHECKOUT_REFERENCES) {
            found.push(format!("{}:{offence}", relative.display()));
        }
    }

    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn rule_11_a_test_file_imports_no_other_test_file() {
    let mut sources = read_crate(&workspace_dir().join("tests/regression"));
    // This is a program of its own, which runs the test suites of other projects.
    sources.retain(|source| source.child_of(&[]) != Some("compat"));

    let found = imports_between_tests(&sources);
    assert!(
        found.is_empty(),
        "move what they share to support/: {found:#?}"
    );
}

#[test]
fn a_test_may_import_support_and_the_helpers_of_its_own_directory() {
    let sources = [
        Source::new("support/mod.rs", ""),
        Source::new(
            "a.rs",
            "use crate::support::start; use crate::b::helper::f;",
        ),
        Source::new("b/mod.rs", "mod helper; #[test] fn t() {}"),
        Source::new("b/helper.rs", ""),
        Source::new("b/first.rs", "use super::{f, helper::g}; #[test] fn t() {}"),
        Source::new("b/second.rs", "use super::first::f;"),
    ];
    assert_eq!(
        imports_between_tests(&sources),
        ["a.rs imports b/helper.rs", "b/second.rs imports b/first.rs"]
    );
}

#[test]
fn only_the_verbs_of_one_noun_may_share_code() {
    let sources = [
        Source::new("cli.rs", "use crate::commands::{a, b};"),
        Source::new("commands/mod.rs", "mod a; mod b; struct Output;"),
        Source::new("commands/a/list.rs", "use super::{show, super::Output};"),
        Source::new("commands/a/show.rs", "use crate::commands::b::f;"),
        Source::new("commands/b.rs", "fn f() { super::a::g() }"),
        Source::new("tui/mod.rs", "use crate::commands::{Output, b};"),
    ];
    assert_eq!(
        imports_of_commands(&sources),
        [
            "commands/a/show.rs imports b",
            "commands/b.rs imports a",
            "tui/mod.rs imports b"
        ]
    );
}

#[test]
fn only_tests_and_build_tools_may_know_the_checkout() {
    assert!(is_installed(Path::new(
        "chronik-chaos/src/commands/launch.rs"
    )));
    assert!(is_installed(Path::new("crates/chronik-local/src/paths.rs")));
    assert!(!is_installed(Path::new(
        "chronikctl/src/tui/tests/frames.rs"
    )));
    assert!(!is_installed(Path::new("crates/chronik-cli/build.rs")));
    assert!(!is_installed(Path::new("xtask/src/lib.rs")));

    let text = "#[cfg(test)]\nmod script;\nfn f() {}\n#[cfg(test)]\nmod tests {\n}\n";
    assert_eq!(
        without_test_module(text),
        "#[cfg(test)]\nmod script;\nfn f() {}\n"
    );
}

#[test]
fn imports_are_found_in_groups_inline_paths_and_super_chains() {
    let imports = |name, code| Vec::from_iter(Source::new(name, code).imported_children_of(&[]));
    assert_eq!(
        imports("a.rs", "use crate::{a::X, b::{self, Y}, c as d,};"),
        ["b", "c"]
    );
    assert_eq!(
        imports("a.rs", "pub(crate) fn f() { crate::b::g::<crate::c::X>() }"),
        ["b", "c"]
    );
    assert_eq!(imports("a/mod.rs", "use super::b;"), ["b"]);
    assert_eq!(
        imports("a/x.rs", "use super::y; use super::{super::b};"),
        ["b"]
    );
    assert_eq!(
        imports("a.rs", "mod tests { use super::*; } use super::b;"),
        ["b"]
    );

    let quoted = r##"f('"', "crate::b \" crate::c", r#"" crate::d"#); // crate::e
        fn g<'a>(_: &'a crate::f::X) {}"##;
    assert_eq!(imports("a.rs", quoted), ["f"]);
}

#[test]
fn upward_sideways_and_unlisted_modules_are_violations() {
    let violations = SERVER_LAYERS.find_violations(&[
        Source::new("shard/mod.rs", "use crate::{broker, peer};"),
        Source::new("backup/mod.rs", "use crate::{cluster, coordinator};"),
        Source::new("novel.rs", ""),
    ]);
    let expected = [
        "shard/mod.rs imports broker",
        "backup/mod.rs imports cluster",
        "novel.rs is in no layer",
    ];
    assert_eq!(violations, expected);
}

#[test]
fn layers_below_the_top_level_see_through_re_exports() {
    let layers = Layers {
        crate_src: "",
        parent: &["p"],
        layers: &[&["low"], &["high"]],
        same_layer_imports: &[],
    };

    let violations = layers.find_violations(&[
        Source::new(
            "p/mod.rs",
            "mod low; mod high; pub use high::H; use crate::q::Q; struct Own;",
        ),
        Source::new("p/high.rs", "use super::{low::L, H, Q}; use crate::q::R;"),
        Source::new("p/low/a.rs", "use crate::p::H;"),
        Source::new("p/low/b.rs", "use super::super::Own;"),
        Source::new("q.rs", "use crate::p::high;"),
    ]);

    assert_eq!(
        violations,
        ["p/low/a.rs imports high", "p/low/b.rs imports mod"]
    );
}

#[test]
fn impl_blocks_are_attributed_to_the_right_type() {
    let sources = [
        Source::new("a/x.rs", "struct T<A>(A); impl<A: Fn() -> u8> T<A> {}"),
        Source::new("a/y.rs", "use super::T as U; impl From<u8> for U<u8> {}"),
        Source::new("b.rs", "enum T {} impl T {}"),
        Source::new("b/tests.rs", "use super::*; impl T {}"),
        Source::new("c.rs", "impl crate::a::x::T<u8> {} fn f(_: impl T) {}"),
        Source::new("d.rs", "use other::T; impl Local for T {}"),
    ];
    let files = impl_files(&sources);
    let files_of = |file| Vec::from_iter(files[&(file, "T".to_owned())].clone());
    assert_eq!(files_of("a/x.rs"), ["a/x.rs", "a/y.rs", "c.rs"]);
    assert_eq!(files_of("b.rs"), ["b.rs", "b/tests.rs"]);
}

#[test]
fn banned_words_match_whole_words_in_any_case() {
    assert_eq!(
        lines_with_banned_words("theirs, indoors\nNobody's\nthe door."),
        [2, 3]
    );
}

#[test]
fn dependencies_are_those_of_the_build_and_not_of_the_tests() {
    let manifest = "[dependencies]\nbytes.workspace = true\nraft = { version = \"1\" }\n\n\
                    [dev-dependencies]\nproptest = \"1\"\n\n[dependencies.slog]\nversion = \"2\"\n";
    assert_eq!(dependencies(manifest), ["bytes", "raft", "slog"]);
}

#[test]
fn forbidden_words_are_found_in_code_but_not_in_comments() {
    let code = "fn a() {\n    // std::fs would be wrong here\n    std::fs::read(x);\n}\n";
    assert_eq!(offences(code, &["std::fs"]), ["3: std::fs::read(x);"]);
    let imported = "use std::{fs, env};\n";
    assert_eq!(offences(imported, &["std::fs"]), ["1: use std::{fs, env};"]);
}

#[test]
fn lints_must_be_taken_literally() {
    assert!(takes_workspace_lints(
        "[package]\n[lints]\nworkspace = true\n"
    ));
    assert!(!takes_workspace_lints(
        "[package]\n[lints.rust]\nunsafe_code = \"deny\"\n"
    ));
}

#[test]
fn a_sentence_has_words_and_an_end() {
    assert!(opens_with_a_sentence("//! Reads frames.\n"));
    assert!(opens_with_a_sentence(
        "//! Reads frames, bounded\n//! by a limit.\n\nuse x;\n"
    ));
    assert!(!opens_with_a_sentence("use x;\n"));
    assert!(!opens_with_a_sentence("//! frame\n"));
}

/// A file may import from `support`, from the modules that contain it, and from the files without tests in its own
/// top-level directory.
fn imports_between_tests(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources {
        for imported in source.imported_files(sources) {
            let directory = imported.child_of(&[]);
            let is_helper = !imported.has_tests() || HELPERS_WITH_TESTS.contains(&imported.name());
            let is_allowed = directory == Some("support")
                || source.is_inside(imported)
                || (is_helper && directory == source.child_of(&[]));
            if !is_allowed {
                found.push(format!("{} imports {}", source.name(), imported.name()));
            }
        }
    }

    found.dedup();
    found
}

/// Finds the imports of a command by another command or by the dashboard. `catalog` is not a command, but the table of
/// all of them.
fn imports_of_commands(sources: &[Source]) -> Vec<String> {
    let commands: Vec<&str> = sources
        .iter()
        .filter_map(|source| source.child_of(&["commands"]))
        .filter(|name| *name != "catalog")
        .collect();

    let mut found = Vec::new();
    for source in sources {
        let is_command = source
            .child_of(&["commands"])
            .is_some_and(|name| commands.contains(&name));
        if !is_command && source.child_of(&[]) != Some("tui") {
            continue;
        }
        for imported in source.imported_children_of(&["commands"]) {
            if commands.contains(&imported.as_str()) {
                found.push(format!("{} imports {imported}", source.name()));
            }
        }
    }
    found
}

fn assert_layered(layers: &Layers) {
    let sources = read_crate(&workspace_dir().join(layers.crate_src));
    assert!(!sources.is_empty(), "{} is empty", layers.crate_src);

    let violations = layers.find_violations(&sources);
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Returns the directory of every library, program and test suite: those with a `lib.rs` or a `main.rs`.
fn crate_roots() -> Vec<PathBuf> {
    let mut roots: Vec<PathBuf> = all_sources()
        .iter()
        .filter(|path| path.ends_with("lib.rs") || path.ends_with("main.rs"))
        .filter_map(|path| path.parent())
        .map(Path::to_path_buf)
        .collect();

    roots.sort();
    roots.dedup();
    roots
}

fn read_crate(root: &Path) -> Vec<Source> {
    sources_below(root)
        .iter()
        .map(|path| {
            let name = path.strip_prefix(root).expect("a file below the root");
            Source::new(&name.to_string_lossy(), &read(path))
        })
        .collect()
}

/// Returns line numbers, from 1.
fn lines_with_banned_words(text: &str) -> Vec<usize> {
    let banned: Vec<&str> = BANNED_WORDS.split(' ').collect();
    let is_banned = |word: &str| {
        banned
            .iter()
            .any(|banned| banned.eq_ignore_ascii_case(word))
    };
    let lines = (1..).zip(text.lines());

    lines
        .filter(|(_, line)| {
            line.split(|character| !is_identifier_char(character))
                .any(is_banned)
        })
        .map(|(number, _)| number)
        .collect()
}

fn assert_clean(what: &str, sources: &[PathBuf], forbidden: &[&str]) {
    assert!(!sources.is_empty(), "{what}: nothing was looked at");
    for source in sources {
        let found = offences(&read(source), forbidden);
        assert!(found.is_empty(), "{}: {found:?}", source.display());
    }
}

/// Returns the lines that use a forbidden name, with their line numbers; comments are exempt.
fn offences(text: &str, forbidden: &[&str]) -> Vec<String> {
    let is_offence = |line: &str| {
        let code = line.split("//").next().unwrap_or_default();
        forbidden
            .iter()
            .any(|words| code.contains(words) || imports(code, words))
    };
    text.lines()
        .enumerate()
        .filter(|(_, line)| is_offence(line))
        .map(|(index, line)| format!("{}: {}", index + 1, line.trim()))
        .collect()
}

/// `std::fs` is also imported by `use std::{fs, ..}`.
fn imports(code: &str, words: &str) -> bool {
    let Some((parent, child)) = words.split_once("::") else {
        return false;
    };
    code.trim()
        .strip_prefix(&format!("use {parent}::{{"))
        .is_some_and(|rest| {
            !child.is_empty() && rest.split([',', '}', ' ', ':']).any(|name| name == child)
        })
}

fn dependencies(manifest: &str) -> Vec<String> {
    let mut is_inside = false;
    let mut names = Vec::new();
    for line in manifest.lines().map(str::trim) {
        if let Some(header) = line.strip_prefix('[') {
            let header = header.trim_end_matches(']');
            is_inside = header == "dependencies";
            names.extend(header.strip_prefix("dependencies.").map(str::to_owned));
        } else if is_inside && !line.is_empty() && !line.starts_with('#') {
            let end = line.find([' ', '.', '=']).unwrap_or(line.len());
            names.push(line[..end].to_owned());
        }
    }

    names
}

fn takes_workspace_lints(manifest: &str) -> bool {
    manifest
        .split("\n[")
        .any(|section| section.starts_with("lints]") && section.contains("workspace = true"))
}

fn opens_with_a_sentence(text: &str) -> bool {
    let opening: Vec<&str> = text
        .lines()
        .map_while(|line| line.strip_prefix("//!"))
        .map(str::trim)
        .take_while(|line| !line.is_empty())
        .collect();
    let sentence = opening.join(" ");
    sentence.split(' ').count() >= 2 && sentence.ends_with(['.', ':', '!', '?'])
}

/// Whether this file, named from the root of the checkout, is compiled into a program that users install.
fn is_installed(path: &Path) -> bool {
    let is_in_src = path.iter().any(|part| part == "src");
    let is_test = path
        .iter()
        .any(|part| part == "tests" || part.to_string_lossy().ends_with("tests.rs"));
    is_in_src && !is_test && !path.starts_with("xtask")
}

/// A file's unit tests are at its end.
fn without_test_module(text: &str) -> &str {
    match text.split_once("#[cfg(test)]\nmod tests {") {
        Some((code, _)) => code,
        None => text,
    }
}

fn all_sources() -> Vec<PathBuf> {
    sources_below(&workspace_dir())
}

fn sources_below(dir: &Path) -> Vec<PathBuf> {
    files_below(dir, ".rs")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("a readable file")
}
