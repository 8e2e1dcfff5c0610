//! The four sources of values, merged: default, file, environment, flag.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::PathBuf;

use super::definition::{
    Definition, LISTENER, ReadSection, definitions, find, flag_of, listener_path,
    split_listener_path,
};
use super::value::{Value, ValueError};
use super::{
    Config, Environment, NamedListener, SECTIONS, UnsecuredPort, check, file, memory, nearest,
};

/// Where configuration comes from, before any of it is read.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file of the flag `--config`.
    pub file: Option<PathBuf>,
    /// The process environment.
    pub environment: Environment,
    /// Paths of keys with the texts of their flags.
    pub flags: Vec<(String, String)>,
}

/// A valid configuration and its warnings.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// Warnings to log once logging is initialized.
    pub warnings: Vec<String>,
    /// The file that was read, if any.
    pub file: Option<PathBuf>,
    /// The effective value of every key, in the order of the table.
    pub settings: Vec<Setting>,
    /// The memory limit of this process's cgroup in bytes, if it has one.
    pub memory_limit: Option<u64>,
}

/// The effective value of a key, as it was written.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The definition's path, with a listener's name in place of `NAME`.
    pub path: String,
    pub definition: &'static Definition,
    pub text: String,
    pub origin: Origin,
}

/// Why the configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file named cannot be read.
    #[error("cannot read the configuration file {}", path.display())]
    FileUnreadable {
        /// The file.
        path: PathBuf,
        /// The underlying OS error.
        #[source]
        source: io::Error,
    },
    /// One or more values are invalid; all are listed, so that they can be fixed in one pass.
    #[error("{}", join_lines(problems))]
    Invalid {
        /// What is wrong, in the order of the file or the table.
        problems: Vec<Problem>,
    },
    /// Other hosts can reach a port that is not secured, and `security.insecure` is not set.
    #[error(
        "refusing to start: other hosts can reach these ports without TLS and authentication:\n{}\n\
         either secure them: create certificates with `chronikctl cert`, set `tls.cert`, `tls.key` and `tls.ca`, \
         and give each Kafka listener `protocol = \"sasl_ssl\"` (docs/security.md)\n\
         or, on a trusted network, start with --insecure or CHRONIK_SECURITY_INSECURE=true",
        join_lines(ports)
    )]
    Insecure {
        /// Those ports.
        ports: Vec<UnsecuredPort>,
    },
}

/// One configuration error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where the value was set.
    pub origin: Origin,
    /// What is wrong and how to fix it.
    pub message: String,
}

/// Where a value was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Not set; the default applies.
    Default,
    /// In the file.
    File {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
    },
    /// In an environment variable.
    Environment {
        /// Its name.
        variable: String,
    },
    /// In a command-line flag.
    Flag {
        /// With its dashes.
        flag: String,
    },
    /// Not set; the default was fitted to the memory limit of the cgroup, or to the machine's memory.
    MemoryLimit,
}

impl Sources {
    /// Reads and merges all sources and checks the result.
    pub fn load(self) -> Result<Loaded, ConfigError> {
        let mut layers = Layers::default();
        let file = self.file.or_else(|| file_of(&self.environment));
        if let Some(path) = &file {
            layers.add_file(path.clone())?;
        }

        layers.add_environment(&self.environment);
        layers.add_flags(self.flags);
        let memory_limit = self.environment.memory_limit;
        layers.fit_defaults_to_memory(&self.environment);

        let settings = layers.settings();
        let (config, mut warnings) = layers.into_config()?;
        if let Some(limit) = memory_limit {
            warnings.extend(memory::find_warning(&config, limit));
        }

        Ok(Loaded {
            config,
            warnings,
            file,
            settings,
            memory_limit,
        })
    }
}

impl Loaded {
    /// Refuses a memory limit under which a serving node would be killed in ordinary operation. The offline tools fill
    /// no caches, and do not call this.
    pub fn check_memory(&self) -> Result<(), ConfigError> {
        if let Some(limit) = self.memory_limit
            && let Some(message) = memory::find_refusal(&self.config, limit)
        {
            let origin = Origin::Default;
            let problems = vec![Problem { origin, message }];
            return Err(ConfigError::Invalid { problems });
        }
        Ok(())
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::Default => write!(formatter, "{}", self.message),
            origin => write!(formatter, "{origin}: {}", self.message),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => write!(formatter, "default"),
            Self::File { path, line } => write!(formatter, "{}, line {line}", path.display()),
            Self::Environment { variable } => write!(formatter, "environment {variable}"),
            Self::Flag { flag } => write!(formatter, "flag {flag}"),
            Self::MemoryLimit => write!(formatter, "fitted to the available memory"),
        }
    }
}

/// Values by path; the source with the highest precedence wins.
#[derive(Debug, Default)]
pub(super) struct Layers {
    values: BTreeMap<String, RawValue>,
    problems: Vec<Problem>,
    warnings: Vec<String>,
    host_name: String,
}

/// A value as text, and where it was set.
#[derive(Debug)]
struct RawValue {
    text: String,
    origin: Origin,
}

/// Hands typed values to the sections and remembers what could not be parsed.
pub(super) struct Reader<'layers> {
    values: &'layers BTreeMap<String, RawValue>,
    /// The listener whose section is being read.
    listener: &'layers str,
    problems: Vec<Problem>,
}

/// Returns the default configuration.
pub(super) fn defaults() -> Config {
    let (config, _) = Layers::default()
        .into_config()
        .expect("the defaults of the table are valid together");
    config
}

impl Layers {
    /// Where the value of a key comes from; for a section, that of one of its keys.
    pub(super) fn origin_of(&self, path: &str) -> Origin {
        let is_at_path = |key: &str| {
            let rest = key.strip_prefix(path);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let found = self.values.iter().find(|(key, _)| is_at_path(key));
        found.map_or(Origin::Default, |(_, raw)| raw.origin.clone())
    }

    fn settings(&self) -> Vec<Setting> {
        let setting = |definition: &'static Definition, listener: &str| {
            let path = definition.path_in(listener);
            let raw = self.values.get(&path);
            let text = raw.map_or(definition.default, |raw| &raw.text);
            Setting {
                definition,
                text: text.to_owned(),
                origin: self.origin_of(&path),
                path,
            }
        };

        let fixed = SECTIONS.iter().flat_map(|section| section.definitions);
        let mut settings: Vec<Setting> = fixed.map(|key| setting(key, "")).collect();
        for listener in listener_names(&self.values) {
            settings.extend(
                LISTENER
                    .definitions
                    .iter()
                    .map(|key| setting(key, listener)),
            );
        }

        settings
    }

    pub(super) fn add_text(&mut self, path: PathBuf, text: &str) {
        let parsed = file::parse(text);
        let at = |line| Origin::File {
            path: path.clone(),
            line,
        };
        for error in parsed.errors {
            let origin = at(error.line);
            self.problems.push(Problem {
                origin,
                message: error.message,
            });
        }

        for assignment in parsed.assignments {
            self.set(assignment.path, assignment.text, at(assignment.line));
        }
    }

    pub(super) fn add_environment(&mut self, environment: &Environment) {
        self.host_name.clone_from(&environment.host_name);
        for (variable, text) in &environment.variables {
            match path_of_variable(variable) {
                Some(path) => self.add_variable(path, variable, text),
                None if variable == FILE_VARIABLE => {}
                None => self.warnings.push(unknown_variable(variable)),
            }
        }
    }

    pub(super) fn add_flags(&mut self, flags: Vec<(String, String)>) {
        for (path, text) in flags {
            let flag = format!("--{}", flag_of(&path));
            self.set(path, text, Origin::Flag { flag });
        }
    }

    /// Gives the settings that no source has set values that suit the memory of this process.
    fn fit_defaults_to_memory(&mut self, environment: &Environment) {
        // A value that cannot be parsed is reported later, and counts as its default here.
        let config = super::read_config(&mut Reader {
            values: &self.values,
            listener: "",
            problems: Vec::new(),
        });

        let changes =
            memory::fit_defaults(config, environment, |path| !self.values.contains_key(path));
        for (path, text) in changes {
            let origin = Origin::MemoryLimit;
            self.values
                .insert(path.to_owned(), RawValue { text, origin });
        }
    }

    pub(super) fn into_config(mut self) -> Result<(Config, Vec<String>), ConfigError> {
        let is_ordinal = self
            .values
            .get("node.id")
            .is_some_and(|id| id.text == "ordinal");
        self.resolve_ordinal();
        let mut reader = Reader {
            values: &self.values,
            listener: "",
            problems: Vec::new(),
        };
        let config = super::read_config(&mut reader);
        let unparsed = reader.problems;
        self.problems.extend(unparsed);
        if self.problems.is_empty() {
            // Cross-key rules are checked only if every value is valid on its own.
            self.problems = check::problems(&config, &self);
            if is_ordinal {
                self.check_ordinal(&config);
            }
        }

        if self.problems.is_empty() {
            self.warnings.extend(check::warnings(&config));
            return Ok((config, self.warnings));
        }

        self.problems.sort_by_key(|problem| match &problem.origin {
            Origin::File { line, .. } => *line,
            _ => usize::MAX,
        });
        Err(ConfigError::Invalid {
            problems: self.problems,
        })
    }

    /// Hosts with ordinals share one configuration. If it names no other node, each would found a cluster of its own.
    fn check_ordinal(&mut self, config: &Config) {
        let id = config.node.id;
        if id == 0 || !config.cluster.is_single_node() {
            return;
        }

        self.problems.push(Problem {
            origin: self.origin_of("node.id"),
            message: format!(
                "`node.id` = \"ordinal\" is {id} on this host, but only ordinal 0 may found a cluster of one node; \
                 name the other nodes with `cluster.join`, `cluster.peers` or `cluster.discovery` = \"dns\""
            ),
        });
    }

    /// Replaces `node.id = "ordinal"` with the number that ends the first label of the host name. Ordinals begin at 0.
    fn resolve_ordinal(&mut self) {
        let id = self.values.get_mut("node.id");
        let Some(id) = id.filter(|id| id.text == "ordinal") else {
            return;
        };

        let label = self.host_name.split('.').next().unwrap_or_default();
        let prefix = label.trim_end_matches(|character: char| character.is_ascii_digit());
        id.text = label[prefix.len()..].to_owned();
        if id.text.is_empty() {
            self.problems.push(Problem {
                origin: id.origin.clone(),
                message: format!(
                    "`node.id` = \"ordinal\" needs a host name that ends in a number, like \"chronik-2\", \
                     but this is \"{label}\"; write the id as a number"
                ),
            });
            self.values.remove("node.id");
            return;
        }

        let text = "0".to_owned();
        let origin = id.origin.clone();
        let first = self.values.entry("cluster.first_node_id".to_owned());
        first.or_insert(RawValue { text, origin });
    }

    fn add_file(&mut self, path: PathBuf) -> Result<(), ConfigError> {
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                self.add_text(path, &text);
                Ok(())
            }
            Err(source) => Err(ConfigError::FileUnreadable { path, source }),
        }
    }

    fn add_variable(&mut self, path: String, variable: &str, text: &OsString) {
        let origin = Origin::Environment {
            variable: variable.to_owned(),
        };
        match text.to_str() {
            Some(text) => self.set(path, text.to_owned(), origin),
            None => self.problems.push(Problem {
                origin,
                message: "the value is not UTF-8".to_owned(),
            }),
        }
    }

    fn set(&mut self, path: String, text: String, origin: Origin) {
        self.values.insert(path, RawValue { text, origin });
    }
}

impl Reader<'_> {
    /// Reads the section of every listener of which a key is set.
    pub(super) fn listeners(&mut self) -> BTreeMap<String, NamedListener> {
        let mut listeners = BTreeMap::new();
        for name in listener_names(self.values) {
            self.listener = name;
            listeners.insert(name.to_owned(), NamedListener::read(self));
        }
        listeners
    }

    /// Returns the value of a key. If it cannot be parsed, records a problem and returns the default.
    pub(super) fn value<T: Value>(&mut self, path: &'static str) -> T {
        let definition = find(path).expect("a section reads only its own keys");
        let path = definition.path_in(self.listener);
        if let Some(raw) = self.values.get(&path) {
            match parse(definition, &raw.text) {
                Ok(value) => return value,
                // The text is not repeated, because it may hold a password.
                Err(error @ ValueError::Credentials) => self.problems.push(Problem {
                    origin: raw.origin.clone(),
                    message: format!("`{path}`: {error}"),
                }),
                Err(error) => self.problems.push(Problem {
                    origin: raw.origin.clone(),
                    message: format!("`{path}` = \"{}\": {error}", raw.text.escape_debug()),
                }),
            }
        }

        parse(definition, definition.default).expect("a test parses every default")
    }
}

/// The variable that names the file, which is not a key of the file.
const FILE_VARIABLE: &str = "CHRONIK_CONFIG";

fn file_of(environment: &Environment) -> Option<PathBuf> {
    environment
        .variables
        .iter()
        .find(|(variable, path)| variable == FILE_VARIABLE && !path.is_empty())
        .map(|(_, path)| path.into())
}

fn parse<T: Value>(definition: &Definition, text: &str) -> Result<T, ValueError> {
    let value = T::parse(text)?;
    let Some((low, high)) = definition.range else {
        return Ok(value);
    };

    let bound = |text| T::parse(text).expect("a test parses every bound");
    let too_low = value
        .compare(&bound(low))
        .is_some_and(|order| order.is_lt());
    let too_high = value
        .compare(&bound(high))
        .is_some_and(|order| order.is_gt());
    if too_low || too_high {
        return Err(ValueError::OutOfRange { low, high });
    }
    Ok(value)
}

fn listener_names(values: &BTreeMap<String, RawValue>) -> BTreeSet<&str> {
    let keys = values.keys().filter_map(|path| split_listener_path(path));
    keys.map(|(name, _)| name).collect()
}

fn path_of_variable(variable: &str) -> Option<String> {
    listener_path(variable.strip_prefix("CHRONIK_")?).or_else(|| {
        let definition = definitions().find(|definition| definition.variable() == variable)?;
        Some(definition.path.to_owned())
    })
}

fn unknown_variable(variable: &str) -> String {
    let known: Vec<String> = definitions().map(Definition::variable).collect();
    let hint = nearest::did_you_mean(variable, known.iter().map(String::as_str));
    format!("unknown environment variable {variable} is ignored; {hint}")
}

fn join_lines(items: &[impl ToString]) -> String {
    let lines: Vec<String> = items.iter().map(ToString::to_string).collect();
    lines.join("\n")
}
