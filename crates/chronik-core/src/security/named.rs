//! Defines an enum whose variants have a number in the Kafka protocol, and a name for operators.
//!
//! On disk a variant is stored as its position, so a new one goes at the end.

macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        $name:ident $what:literal {
            $($(#[$variant_attribute:meta])* $variant:ident $code:literal $text:literal,)+
        }
    ) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        $(#[$attribute])*
        pub enum $name {
            $($(#[$variant_attribute])* $variant),+
        }

        impl $name {
            pub const ALL: &'static [$name] = &[$($name::$variant),+];

            /// Its number in the Kafka protocol, if that has one.
            pub const fn code(self) -> i8 {
                match self {
                    $($name::$variant => $code),+
                }
            }

            pub fn from_code(code: i8) -> Result<$name, $crate::security::SecurityError> {
                let known = Self::ALL.iter().copied().find(|variant| variant.code() == code);
                known.ok_or_else(Self::unknown)
            }

            pub const fn name(self) -> &'static str {
                match self {
                    $($name::$variant => $text),+
                }
            }



            fn unknown() -> $crate::security::SecurityError {
                let names = [$($text),+].join(", ");
                $crate::security::SecurityError::Invalid(format!("invalid {}; use one of {names}", $what))
            }
        }

        /// Ignores case, `-` and `_`, so that Kafka's spellings are accepted too.
        impl std::str::FromStr for $name {
            type Err = $crate::security::SecurityError;

            fn from_str(text: &str) -> Result<$name, Self::Err> {
                let plain = |text: &str| text.replace(['-', '_'], "").to_ascii_lowercase();
                let wanted = plain(text);
                let known = Self::ALL.iter().copied().find(|variant| plain(variant.name()) == wanted);
                known.ok_or_else(Self::unknown)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }
    };
}

pub(crate) use named_enum;
