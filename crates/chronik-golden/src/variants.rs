//! Lists the variants of an enum, so that a test can require a sample of each.

use std::fmt::Debug;

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};
use serde::forward_to_deserialize_any;

/// A derived `Deserialize` tells its deserializer these names. This deserializer notes them, and then fails.
#[derive(Default)]
pub(crate) struct EnumNames {
    pub(crate) name: &'static str,
    pub(crate) variants: &'static [&'static str],
}

impl EnumNames {
    pub(crate) fn of<T: DeserializeOwned>() -> EnumNames {
        let mut names = EnumNames::default();
        _ = T::deserialize(&mut names);
        assert!(!names.variants.is_empty(), "the type is not an enum");
        names
    }
}

impl<'de> Deserializer<'de> for &mut EnumNames {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no input"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self = EnumNames { name, variants };
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

/// Returns the name of a value's variant, with which its derived `Debug` output begins.
pub(crate) fn variant_of(value: &impl Debug) -> String {
    let printed = format!("{value:?}");
    printed
        .chars()
        .take_while(char::is_ascii_alphanumeric)
        .collect()
}
