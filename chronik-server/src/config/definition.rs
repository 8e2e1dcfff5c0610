//! The shape of one key's definition, and the macro that turns the table into types.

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
        format!("CHRONIK_{}_{}", self.section, self.key).to_uppercase()
    }

    /// The flag of this key, without its leading dashes.
    pub fn flag(&self) -> String {
        format!("{}-{}", self.section, self.key).replace('_', "-")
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

/// All keys in the order of the table.
pub(crate) fn definitions() -> impl Iterator<Item = &'static Definition> {
    super::SECTIONS
        .iter()
        .flat_map(|section| section.definitions)
}

/// The definition of a path, if there is one.
pub(crate) fn find(path: &str) -> Option<&'static Definition> {
    definitions().find(|definition| definition.path == path)
}

/// A section's struct can be read from the merged layers.
pub(super) trait ReadSection: Sized {
    fn read(reader: &mut Reader<'_>) -> Self;
}

/// Turns the table into one struct per section, the whole configuration, and the list of definitions.
macro_rules! config_table {
    ($(
        $(#[doc = $section_description:literal])+
        $section:ident: $Section:ident {
            $(
                $(#[doc = $description:literal])+
                $key:ident: $type:ty = $default:literal
                    $(, range $low:literal to $high:literal)?, change $change:ident;
            )+
        }
    )+) => {
        /// The whole configuration, validated.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[doc = $section_description])+ pub $section: $Section,)+
        }

        /// Every section with its keys, in the order of the documentation.
        pub const SECTIONS: &[Section] = &[$(
            Section {
                name: stringify!($section),
                description: concat!($($section_description),+).trim_ascii(),
                definitions: &[$(
                    Definition {
                        path: concat!(stringify!($section), ".", stringify!($key)),
                        section: stringify!($section),
                        key: stringify!($key),
                        kind: <$type as value::Value>::KIND,
                        default: $default,
                        range: config_table!(@range $($low $high)?),
                        change: Mutability::$change,
                        description: concat!($($description),+).trim_ascii(),
                    },
                )+],
            },
        )+];

        impl definition::ReadSection for Config {
            fn read(reader: &mut layers::Reader<'_>) -> Self {
                Self {
                    $($section: definition::ReadSection::read(reader),)+
                }
            }
        }

        $(
            $(#[doc = $section_description])+
            #[derive(Clone, Debug, PartialEq)]
            pub struct $Section {
                $($(#[doc = $description])+ pub $key: $type,)+
            }

            impl definition::ReadSection for $Section {
                fn read(reader: &mut layers::Reader<'_>) -> Self {
                    Self {
                        $($key: reader.value(concat!(stringify!($section), ".", stringify!($key))),)+
                    }
                }
            }
        )+
    };
    (@range) => { None };
    (@range $low:literal $high:literal) => { Some(($low, $high)) };
}

pub(crate) use config_table;
