//! The shape of one key's definition, and the macro that turns the table into types.

use super::NamedListener;
use super::layers::Reader;
use super::value::Kind;

/// One key: everything the parser, the help and the documentation need to know.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// `section.key`.
    pub path: &'static str,
    /// The part of the path before the dot.
    pub section: &'static str,
    /// The part of the path after the dot.
    pub key: &'static str,
    /// What a value looks like.
    pub kind: Kind,
    /// The default value, as it would be written in a file.
    pub default: &'static str,
    /// Smallest and largest value, both allowed.
    pub range: Option<(&'static str, &'static str)>,
    /// What a change of the value needs to take effect.
    pub change: Mutability,
    /// The description of the key.
    pub description: &'static str,
}

/// One section of the table.
#[derive(Clone, Copy, Debug)]
pub struct Section {
    /// Its name, the first part of its keys' paths.
    pub name: &'static str,
    /// The description of the section.
    pub description: &'static str,
    /// Its keys, in the order of the table.
    pub definitions: &'static [Definition],
}

/// What a change of a key needs to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutability {
    /// A new value takes effect at the next start.
    Restart,
    /// Immutable: the first value is stored with the data, and a different one is later rejected or ignored.
    Immutable,
}

impl Mutability {
    /// The name shown to operators.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::Immutable => "immutable",
        }
    }

    /// The explanation shown by `config explain`.
    pub fn description(self) -> &'static str {
        match self {
            Self::Restart => "A change takes effect at the next start.",
            Self::Immutable => "Fixed when the data is first written.",
        }
    }
}

impl Definition {
    /// The environment variable of this key.
    pub fn variable(&self) -> String {
        format!("CHRONIK_{}", self.path.replace('.', "_")).to_uppercase()
    }

    /// The flag of this key, without its leading dashes.
    pub fn flag(&self) -> String {
        flag_of(self.path)
    }

    /// The path of this key in the section of one listener.
    pub(super) fn path_in(&self, listener: &str) -> String {
        self.path.replace("NAME", listener)
    }

    /// The default for display, with a placeholder for the empty string.
    pub fn default_shown(&self) -> &'static str {
        if self.default.is_empty() {
            "none"
        } else {
            self.default
        }
    }
}

/// The template of the `[listener.NAME]` sections.
pub(crate) const LISTENER: &Section = &NamedListener::SECTION;

/// All sections in the order of the documentation, with the template of the listeners last.
pub(crate) fn sections() -> impl Iterator<Item = &'static Section> {
    super::SECTIONS.iter().chain([LISTENER])
}

/// All keys in the order of the table.
pub(crate) fn definitions() -> impl Iterator<Item = &'static Definition> {
    sections().flat_map(|section| section.definitions)
}

/// The definition of a path, if there is one. `listener.inside.listen` has that of `listener.NAME.listen`.
pub(crate) fn find(path: &str) -> Option<&'static Definition> {
    match split_listener_path(path) {
        Some((_, key)) => LISTENER.definitions.iter().find(|known| known.key == key),
        None => definitions().find(|definition| definition.path == path),
    }
}

/// The name and the key in `listener.NAME.KEY`.
pub(super) fn split_listener_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("listener.")?.rsplit_once('.')
}

/// The path of the flag `listener-NAME-KEY` or, without its prefix, of the variable `LISTENER_NAME_KEY`.
pub(crate) fn listener_path(written: &str) -> Option<String> {
    let written = written.to_ascii_lowercase().replace('-', "_");
    let rest = written.strip_prefix("listener_")?;
    LISTENER.definitions.iter().find_map(|definition| {
        let name = rest.strip_suffix(definition.key)?.strip_suffix('_')?;
        Some(definition.path_in(name))
    })
}

/// The flag of a path, without its leading dashes.
pub(crate) fn flag_of(path: &str) -> String {
    path.replace(['.', '_'], "-")
}

/// A section's struct can be read from the merged layers.
pub(super) trait ReadSection: Sized {
    fn read(reader: &mut Reader<'_>) -> Self;
}

/// Turns the table into one struct per section, the whole configuration, and the list of definitions.
macro_rules! config_table {
    ($(
        $(#[doc = $description:literal])+
        $section:ident: $Section:ident { $($keys:tt)+ }
    )+) => {
        /// The whole configuration, validated.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[doc = $description])+ pub $section: $Section,)+
            /// The `[listener.NAME]` sections; see [`Config::kafka_listeners`].
            listeners: BTreeMap<String, NamedListener>,
        }

        /// Every section with a fixed name, in the order of the documentation.
        pub const SECTIONS: &[Section] = &[$($Section::SECTION,)+];

        fn read_config(reader: &mut layers::Reader<'_>) -> Config {
            Config {
                $($section: definition::ReadSection::read(reader),)+
                listeners: reader.listeners(),
            }
        }

        $(config_section! { $(#[doc = $description])+ $section: $Section { $($keys)+ } })+
    };
}

/// Turns one section of the table into its struct and its definitions.
macro_rules! config_section {
    (
        $(#[doc = $section_description:literal])+
        $($name:ident).+: $Section:ident { $($keys:tt)+ }
    ) => {
        config_section! {
            @named config_section!(@path $($name).+),
            $(#[doc = $section_description])+ $Section { $($keys)+ }
        }
    };
    (
        @named $section:expr,
        $(#[doc = $section_description:literal])+
        $Section:ident {
            $(
                $(#[doc = $description:literal])+
                $key:ident: $type:ty = $default:literal
                    $(, range $low:literal to $high:literal)?, change $change:ident;
            )+
        }
    ) => {
        $(#[doc = $section_description])+
        #[derive(Clone, Debug, PartialEq)]
        pub struct $Section {
            $($(#[doc = $description])+ pub $key: $type,)+
        }

        impl $Section {
            const SECTION: Section = Section {
                name: $section,
                description: concat!($($section_description),+).trim_ascii(),
                definitions: &[$(
                    Definition {
                        path: concat!($section, ".", stringify!($key)),
                        section: $section,
                        key: stringify!($key),
                        kind: <$type as value::Value>::KIND,
                        default: $default,
                        range: config_section!(@range $($low $high)?),
                        change: Mutability::$change,
                        description: concat!($($description),+).trim_ascii(),
                    },
                )+],
            };
        }

        impl definition::ReadSection for $Section {
            fn read(reader: &mut layers::Reader<'_>) -> Self {
                Self {
                    $($key: reader.value(concat!($section, ".", stringify!($key))),)+
                }
            }
        }
    };
    (@path $first:ident $(. $rest:ident)*) => { concat!(stringify!($first) $(, ".", stringify!($rest))*) };
    (@range) => { None };
    (@range $low:literal $high:literal) => { Some(($low, $high)) };
}

pub(crate) use {config_section, config_table};
