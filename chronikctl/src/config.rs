//! Resolves settings in order of precedence: flag, environment, context, default. This is the only reader of the
//! environment.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_admin::client::Timeouts;
use chronik_context::{
    Access, Context, ContextFile, Login, NO_ADMIN, Properties, RegistryAccess, contexts_path,
    flag_name,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::Global;
use crate::exit::Failure;
use crate::output::{Colour, Format, Paint, Printer, note, quoted, with_invocation};

/// The environment variables that this program reads, with their meanings.
pub(crate) const VARIABLES: &[(&str, &str)] = &[
    ("CHRONIKCTL_CONTEXT", "the context, as -c"),
    ("CHRONIKCTL_ADMIN", "admin addresses, as --admin"),
    ("CHRONIKCTL_SERVER", "Kafka addresses, as -b"),
    ("CHRONIKCTL_OUTPUT", "the output format, as -o"),
    ("CHRONIKCTL_COMMAND_CONFIG", "the client properties, as -F"),
    ("CHRONIKCTL_TLS", "set to anything but 0: use TLS, as --tls"),
    ("CHRONIKCTL_TLS_CA", "the CAs to trust, as --tls-ca"),
    (
        "CHRONIKCTL_TLS_CERT",
        "the client certificate, as --tls-cert",
    ),
    ("CHRONIKCTL_TLS_KEY", "its key, as --tls-key"),
    ("CHRONIKCTL_SASL_USER", "the user, as --sasl-user"),
    (
        "CHRONIKCTL_SASL_MECHANISM",
        "the mechanism, as --sasl-mechanism",
    ),
    (
        "CHRONIKCTL_PASSWORD_FROM",
        "where the password is, as --password-from",
    ),
    (
        "CHRONIKCTL_TOKEN_FROM",
        "where the token is, as --token-from",
    ),
    (
        "CHRONIKCTL_KAFKA_LISTENER",
        "the Kafka listener, as --kafka-listener",
    ),
    ("NO_COLOR", "set to anything: no colours"),
    (
        "CLICOLOR_FORCE",
        "set to anything but 0: colours even without a terminal",
    ),
];

/// The process environment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Environment {
    context: Option<String>,
    admin: Option<String>,
    server: Option<String>,
    output: Option<String>,
    access: Access,
    no_color: bool,
    force_color: bool,
    is_dumb: bool,
    contexts: PathBuf,
    state_dir: PathBuf,
    data_dir: PathBuf,
    path: Vec<PathBuf>,
    user: String,
    /// The context that the command creates. It may be selected before it exists.
    pub(crate) created_context: Option<String>,
}

/// Everything a command needs to know before it begins.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) printer: Printer,
    pub(crate) timeouts: Timeouts,
    pub(crate) context: Context,
    /// Where the context's values come from.
    pub(crate) sources: Sources,
    /// The context's credentials, read at first use.
    pub(crate) login: Login,
    /// The TLS and login settings of the flags and the environment, without the context's.
    pub(crate) given_access: Access,
    /// Those of the flags alone.
    typed_access: Access,
    pub(crate) watch: Option<Duration>,
    /// In watch mode, each new output is printed below the previous one.
    pub(crate) plain: bool,
    pub(crate) paths: Paths,
    pub(crate) user: String,
}

/// Where the values of a context come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Sources {
    /// What selected the context.
    pub(crate) context: String,
    pub(crate) admin: String,
    pub(crate) bootstrap: String,
    /// By key, for the TLS and login settings that are set.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) access: BTreeMap<&'static str, String>,
    /// The file in which contexts are stored.
    pub(crate) file: String,
}

/// Files that outlive a command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths {
    pub(crate) contexts: PathBuf,
    pub(crate) journal: PathBuf,
    /// Where the operations and the maintenance of Kafka clusters are kept.
    pub(crate) ledgers: PathBuf,
    /// Where local clusters keep their data.
    pub(crate) clusters: PathBuf,
    /// The search path for executables.
    pub(crate) programs: Vec<PathBuf>,
}

const DEFAULT_ADMIN: &str = "127.0.0.1:9292";
const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

impl Environment {
    /// Reads the environment, once, at start.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the one reader of the environment"
    )]
    pub(crate) fn from_process() -> Environment {
        let text = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let home = text("HOME").map_or_else(|| PathBuf::from("."), PathBuf::from);
        let directory = |name: &str, below: &str| {
            let base = text(name).map_or_else(|| home.join(below), PathBuf::from);
            base.join("chronik")
        };
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut access = Access {
            tls: text(&variable_name("tls")).is_some_and(|tls| tls != "0"),
            ..Access::default()
        };
        for (key, value) in access.fields() {
            *value = text(&variable_name(key));
        }

        Environment {
            access,
            context: text("CHRONIKCTL_CONTEXT"),
            admin: text("CHRONIKCTL_ADMIN"),
            server: text("CHRONIKCTL_SERVER"),
            output: text("CHRONIKCTL_OUTPUT"),
            no_color: text("NO_COLOR").is_some(),
            force_color: text("CLICOLOR_FORCE").is_some_and(|force| force != "0"),
            is_dumb: text("TERM").is_some_and(|terminal| terminal == "dumb"),
            contexts: contexts_path(),
            state_dir: directory("XDG_STATE_HOME", ".local/state"),
            data_dir: directory("XDG_DATA_HOME", ".local/share"),
            path: std::env::split_paths(&path).collect(),
            user: text("USER").unwrap_or_else(|| "unknown".to_owned()),
            created_context: None,
        }
    }

    pub(crate) fn paths(&self) -> Paths {
        Paths {
            contexts: self.contexts.clone(),
            journal: self.state_dir.join("journal.jsonl"),
            ledgers: self.state_dir.join("placement"),
            clusters: self.data_dir.join("clusters"),
            programs: self.path.clone(),
        }
    }
}

fn variable_name(key: &str) -> String {
    format!("CHRONIKCTL_{}", key.to_uppercase())
}

impl Settings {
    /// Puts flags, environment and the chosen context together.
    pub(crate) fn new(global: &Global, environment: &Environment) -> Result<Settings, Failure> {
        let paths = environment.paths();
        // Properties that were given may name the cluster. Those of a context are read at first use, like its password.
        let given = environment.access.clone().overridden_by(&global.access);
        let properties = Properties::read(&given)?;
        let (mut context, mut sources) =
            context(global, environment, &properties, &paths.contexts)?;

        let mut exported = environment.access.clone();
        let mut typed = global.access.clone();
        let is_https = context.strip_schemes();
        match sources.admin.as_str() {
            "--admin" => typed.tls |= is_https,
            _ => exported.tls |= is_https,
        }

        // Before anything can print a secret that was given in place of its source.
        exported.check_sources()?;
        typed.check_sources()?;
        let given_access = exported.clone().overridden_by(&typed);
        context.access = context.access.overridden_by(&given_access);

        for (key, _) in context.access.entries() {
            let sets_key = |access: &Access| access.entries().iter().any(|(set, _)| *set == key);
            let source = match (sets_key(&typed), sets_key(&exported)) {
                (true, _) => flag_name(key),
                (false, true) => variable_name(key),
                (false, false) => format!("context {}", context.name),
            };
            sources.access.insert(key, source);
        }

        let is_server_given = global.server.is_some() || sources.bootstrap == "CHRONIKCTL_SERVER";
        if given_access.kafka_listener.is_some() && !context.admin.is_empty() && !is_server_given {
            // The context's Kafka addresses may be those of another listener.
            context.bootstrap.clear();
            sources.bootstrap.clear();
        }

        let mut login =
            Login::new(context.access.clone()).skipping(context.skipped_context.clone());
        if given.command_config.is_some() {
            context.given_properties = Some(properties.clone());
            login = login.with_properties(properties);
        }

        Ok(Settings {
            printer: printer(global, environment)?,
            timeouts: Timeouts {
                connect: global.connect_timeout,
                call: global.timeout,
            },
            login,
            given_access,
            typed_access: typed,
            context,
            sources,
            watch: global.watch,
            plain: global.plain,
            paths,
            user: environment.user.clone(),
        })
    }

    /// Adds the flags that selected the cluster to the commands that a failure suggests.
    pub(crate) fn add_cluster_flags(&self, mut failure: Failure) -> Failure {
        let invocation = self.invocation();
        let error = &mut failure.error;
        error.message = with_invocation(&error.message, &invocation);
        error.hint = with_invocation(&error.hint, &invocation);
        failure
    }

    /// The program's name and the flags that selected the cluster. A command that starts so reaches the same cluster.
    pub(crate) fn invocation(&self) -> String {
        let context = &self.context;
        let sources = &self.sources;
        let flags = [
            ("-c", &sources.context, context.name.clone()),
            ("--admin", &sources.admin, context.written_admin().join(",")),
            ("-b", &sources.bootstrap, context.bootstrap.join(",")),
        ];
        let mut words = Vec::new();
        for (flag, source, value) in flags {
            if source == flag {
                words.extend([flag.to_owned(), value]);
            }
        }
        words.extend(self.typed_access.arguments());

        format!("chronikctl {}", shell_words(&words))
            .trim_end()
            .to_owned()
    }

    /// Returns these settings for another stored context, as if it had been chosen with `-c`.
    pub(crate) fn with_context(&self, name: &str) -> Result<Settings, Failure> {
        let context = ContextFile::read(&self.paths.contexts)?.get(name)?;
        Ok(Settings {
            login: Login::new(context.access.clone()),
            given_access: Access::default(),
            typed_access: Access::default(),
            context,
            sources: Sources {
                context: "-c".to_owned(),
                ..Sources::default()
            },
            ..self.clone()
        })
    }
}

/// Quotes the words for a shell, and puts a space after each.
pub(crate) fn shell_words(words: &[String]) -> String {
    words.iter().map(|word| quoted(word) + " ").collect()
}

/// Builds the printer, which also reports failures that occur before the settings are complete.
pub(crate) fn printer(global: &Global, environment: &Environment) -> Result<Printer, Failure> {
    let is_terminal = io::stdout().is_terminal();
    let is_painted = match global.color {
        Colour::Always => true,
        Colour::Never => false,
        Colour::Auto if environment.no_color => false,
        Colour::Auto if environment.force_color => true,
        Colour::Auto => is_terminal && !environment.is_dumb,
    };

    let format = format(global.output, environment)?;
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
    let width = size
        .map(|size| usize::from(size.ws_col))
        .filter(|columns| *columns > 0);

    Ok(Printer {
        format,
        columns: global.columns.clone(),
        headers: !global.no_headers,
        paint: Paint { is_on: is_painted },
        width: if is_terminal { width } else { None },
    })
}

/// Returns the output format from the flag, or else from the environment.
pub(crate) fn format(typed: Option<Format>, environment: &Environment) -> Result<Format, Failure> {
    if let Some(typed) = typed {
        return Ok(typed);
    }
    let Some(name) = &environment.output else {
        return Ok(Format::default());
    };

    clap::ValueEnum::from_str(name, true).map_err(|_| {
        let message = format!("CHRONIKCTL_OUTPUT is {name:?}, which is not an output format");
        Failure::usage(message).hint("table, wide, json, jsonl, yaml or tsv")
    })
}

fn context(
    global: &Global,
    environment: &Environment,
    properties: &Properties,
    file: &Path,
) -> Result<(Context, Sources), Failure> {
    let exported = [
        ("CHRONIKCTL_ADMIN", &environment.admin),
        ("CHRONIKCTL_SERVER", &environment.server),
    ];
    let forgotten = exported
        .iter()
        .find(|(_, value)| value.as_ref().is_some_and(|value| value != NO_ADMIN));
    if let (Some(name), Some((variable, _))) = (&global.context, forgotten) {
        // Otherwise a forgotten export would send the command to a different cluster than the one on the command line.
        return Err(
            Failure::usage(format!("both -c {name} and {variable} select a cluster"))
                .hint(format!("unset {variable}")),
        );
    }

    let known = ContextFile::read(file)?;
    warn_of_unknown(&known, file);
    let is_chosen = global.context.is_some() || environment.context.is_some();
    let project = if is_chosen { None } else { project_context()? };
    let places = [
        ("-c", global.context.as_ref()),
        ("CHRONIKCTL_CONTEXT", environment.context.as_ref()),
        (".chronik.toml", project.as_ref()),
        ("context use", known.current.as_ref()),
    ];
    let mut given = places.iter();
    let chosen = given.find_map(|(place, name)| Some((*place, (*name)?)));
    let mut sources = Sources {
        context: "default".to_owned(),
        file: file.display().to_string(),
        ..Sources::default()
    };
    let mut context = match chosen {
        None => Context::named("default"),
        Some((_, name)) if environment.created_context.as_ref() == Some(name) => {
            Context::named(name)
        }
        Some((place, name)) => {
            sources.context = place.to_owned();
            let context = known.get(name).map_err(|mut error| {
                error.message = format!("{} in {}", error.message, file.display());
                error
            })?;

            let own = format!("context {name}");
            for (source, addresses) in [
                (&mut sources.admin, &context.written_admin()),
                (&mut sources.bootstrap, &context.bootstrap),
            ] {
                if !addresses.is_empty() {
                    source.clone_from(&own);
                }
            }

            context
        }
    };
    let own_addresses = [context.admin.as_slice(), &context.bootstrap].concat();
    override_addresses(&mut context, &mut sources, global, environment, properties)?;

    let mut stripped = context.clone();
    stripped.strip_schemes();
    let mut addresses = stripped.admin.iter().chain(&stripped.bootstrap);
    if !is_chosen && addresses.any(|address| !own_addresses.contains(address)) {
        // These may be of another cluster, which must not get the password of a context that is merely the current one.
        if context.access.tls_files().is_some() || context.access.has_properties() {
            context.skipped_context = Some(context.name.clone());
        }
        context.access = Access::default();

        // In another cluster, the same schema ids and topic names mean something else.
        context.registry = RegistryAccess::default();
        context.key_as.clear();
        context.value_as.clear();

        // Nor should a prompt or the journal call it by that name. A protection stays, in case it is the same cluster.
        if !context.protect && !context.read_only {
            context.name = "default".to_owned();
            sources.context = "default".to_owned();
        }
    }

    if context.admin.is_empty() && context.bootstrap.is_empty() && !context.is_admin_off {
        context.admin = vec![DEFAULT_ADMIN.to_owned()];
        sources.admin = "default".to_owned();
    }

    let is_default_cluster = context.is_admin_off || context.admin == [DEFAULT_ADMIN];
    if chosen.is_none() && context.bootstrap.is_empty() && is_default_cluster {
        context.bootstrap = vec![DEFAULT_BOOTSTRAP.to_owned()];
        sources.bootstrap = "default".to_owned();
    }
    Ok((context, sources))
}

/// Addresses that take the place of a context's.
#[derive(Default)]
struct GivenAddresses {
    list: Vec<String>,
    /// The flag or variable that holds them.
    source: String,
}

impl GivenAddresses {
    /// `none` is not an address: it selects no cluster.
    fn parse(text: Option<&str>, source: &str) -> Option<GivenAddresses> {
        let text = text.filter(|text| *text != NO_ADMIN)?;
        Some(GivenAddresses {
            list: text.split(',').map(|part| part.trim().to_owned()).collect(),
            source: source.to_owned(),
        })
    }
}

fn override_addresses(
    context: &mut Context,
    sources: &mut Sources,
    global: &Global,
    environment: &Environment,
    properties: &Properties,
) -> Result<(), Failure> {
    let mut admin = GivenAddresses::parse(global.admin.as_deref(), "--admin");
    let mut bootstrap = GivenAddresses::parse(global.server.as_deref(), "-b");
    let in_properties =
        || GivenAddresses::parse(properties.bootstrap_servers(), "bootstrap.servers");
    if bootstrap.is_none() && global.access.has_properties() {
        bootstrap = in_properties();
    }
    // An address flag disables both exported addresses, which may belong to another cluster.
    if admin.is_none() && bootstrap.is_none() {
        admin = GivenAddresses::parse(environment.admin.as_deref(), "CHRONIKCTL_ADMIN");
        bootstrap = GivenAddresses::parse(environment.server.as_deref(), "CHRONIKCTL_SERVER")
            .or_else(in_properties);
    }

    // Beside `-c`, the properties supply only the credentials, which must not go to a cluster that they do not name.
    if let Some(name) = &global.context
        && global.server.is_none()
        && admin.is_none()
        && let Some(named) = bootstrap.take()
        && !named
            .list
            .iter()
            .any(|address| context.bootstrap.contains(address))
    {
        let message = format!(
            "-c {name} and bootstrap.servers in the client properties select different addresses"
        );
        return Err(Failure::usage(message)
            .hint("omit -c, or unset the property with -X bootstrap.servers="));
    }

    // The same holds for the context's addresses. Either port of the given cluster reports the address of the other.
    if admin.is_some() || bootstrap.is_some() {
        let admin = admin.unwrap_or_default();
        let bootstrap = bootstrap.unwrap_or_default();
        context.admin = admin.list;
        sources.admin = admin.source;
        context.bootstrap = bootstrap
            .list
            .iter()
            .map(|address| kafka_address(address))
            .collect();
        sources.bootstrap = bootstrap.source;
        context.is_admin_off = false;
        context.is_ad_hoc = true;
        // Beside a named context they are another way to its cluster, since a plan is confirmed under that name.
        if global.context.is_none() && environment.context.is_none() {
            context.cluster_id = None;
        }
    }

    let source = match (global.admin.as_deref(), environment.admin.as_deref()) {
        (Some(NO_ADMIN), _) => "--admin",
        (None, Some(NO_ADMIN)) => "CHRONIKCTL_ADMIN",
        _ => return Ok(()),
    };
    context.admin.clear();
    context.is_admin_off = true;
    sources.admin = source.to_owned();
    Ok(())
}

/// Kafka's clients accept a protocol before the host, as in `SASL_SSL://host:9093`, and kcat also a host without a port.
fn kafka_address(written: &str) -> String {
    let address = written
        .split_once("://")
        .map_or(written, |(_, address)| address);
    if address.contains(':') {
        address.to_owned()
    } else {
        format!("{address}:9092")
    }
}

/// Warns about keys that this version does not know.
fn warn_of_unknown(known: &ContextFile, file: &Path) {
    for key in known.unknown_keys() {
        let file = file.display();
        note(&format!("warning: {file} has the unknown key {key}"));
    }
}

/// `context = "NAME"` of the nearest `.chronik.toml`, up to the root of the repository.
fn project_context() -> Result<Option<String>, Failure> {
    let Ok(here) = std::env::current_dir() else {
        return Ok(None);
    };

    for directory in here.ancestors() {
        let file = directory.join(".chronik.toml");
        if let Ok(text) = fs::read_to_string(&file) {
            // Ignoring the file would silently select another cluster.
            let unclear = |why: String| {
                Failure::usage(format!("cannot parse {}: {why}", file.display()))
                    .hint("context = \"NAME\"")
            };
            let table: toml::Table = text
                .parse()
                .map_err(|error: toml::de::Error| unclear(error.to_string()))?;
            return match table.get("context").map(toml::Value::as_str) {
                None => Ok(None),
                Some(Some(name)) => Ok(Some(name.to_owned())),
                Some(None) => Err(unclear("`context` is not a string".to_owned())),
            };
        }

        if directory.join(".git").exists() {
            return Ok(None);
        }
    }

    Ok(None)
}

/// Finds the server binary: the given one, else next to this program, else on the PATH.
pub(crate) fn server_program(paths: &Paths, named: Option<&Path>) -> Result<PathBuf, Failure> {
    if let Some(program) = named {
        // Nodes start in their own working directories.
        return std::path::absolute(program).map_err(|error| {
            Failure::usage(format!("cannot find {}: {error}", program.display()))
        });
    }

    let own = std::env::current_exe().ok();
    let beside = own.as_deref().and_then(Path::parent).map(Path::to_path_buf);
    let places = beside.into_iter().chain(paths.programs.iter().cloned());
    let mut found = places
        .map(|place| place.join("chronik-server"))
        .filter(|file| file.is_file());
    found.next().ok_or_else(|| {
        Failure::usage("chronik-server was not found next to chronikctl or on the PATH")
            .hint("pass its path with --program FILE")
    })
}
