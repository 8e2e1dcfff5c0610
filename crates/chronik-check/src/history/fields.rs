//! Field types of a line: shapes that serde lacks, and that borrow from the line where they can.

use super::MAX_RUN_RECORDS;
use super::event::{Content, Name, Positions, Record, Value};
use serde::de::{self, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::ser::{SerializeSeq, Serializer};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

/// `[offset, value, leader epoch, count]`; the last two may be absent.
pub(super) struct RecordLine(pub(super) Record);

/// A string that borrows from the line wherever it has no escapes; `Option<Cow>` would always copy.
pub(super) struct Text<'a>(pub(super) Cow<'a, str>);

/// A JSON object in its own order, without a hash map.
pub(super) struct Pairs<'a, T>(pub(super) Vec<(Text<'a>, T)>);

impl<'a> Text<'a> {
    pub(super) fn of(name: &'a Name) -> Text<'a> {
        Text(Cow::Borrowed(name.as_str()))
    }
}

impl<T> Default for Pairs<'_, T> {
    fn default() -> Self {
        Pairs(Vec::new())
    }
}

impl<'a, T> Pairs<'a, T> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn named(self, name: &mut dyn FnMut(&str) -> Name) -> Vec<(Name, T)> {
        self.0
            .into_iter()
            .map(|(text, value)| (name(&text.0), value))
            .collect()
    }

    pub(super) fn of_mapped<S>(pairs: &'a [(Name, S)], map: impl Fn(&'a S) -> T) -> Pairs<'a, T> {
        Pairs(
            pairs
                .iter()
                .map(|(name, value)| (Text::of(name), map(value)))
                .collect(),
        )
    }
}

impl<'a> Pairs<'a, Option<u64>> {
    pub(super) fn of(positions: &'a Positions) -> Self {
        Pairs::of_mapped(positions, |position| *position)
    }

    pub(super) fn of_present(offsets: &'a [(Name, u64)]) -> Self {
        Pairs::of_mapped(offsets, |offset| Some(*offset))
    }

    pub(super) fn present(self, name: &mut dyn FnMut(&str) -> Name) -> Vec<(Name, u64)> {
        let pairs = self.0.into_iter();
        pairs
            .filter_map(|(text, offset)| Some((name(&text.0), offset?)))
            .collect()
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Text<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextVisitor;
        impl<'de> Visitor<'de> for TextVisitor {
            type Value = Text<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Text<'de>, E> {
                Ok(Text(Cow::Borrowed(text)))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Text<'de>, E> {
                Ok(Text(Cow::Owned(text.to_owned())))
            }
        }

        deserializer.deserialize_str(TextVisitor)
    }
}

impl<T: Serialize> Serialize for Pairs<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(text, value)| (text, value)))
    }
}

impl<'de: 'a, 'a, T: Deserialize<'de>> Deserialize<'de> for Pairs<'a, T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PairsVisitor<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for PairsVisitor<T> {
            type Value = Pairs<'de, T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs<'de, T>, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    pairs.push(pair);
                }
                Ok(Pairs(pairs))
            }
        }

        deserializer.deserialize_map(PairsVisitor(PhantomData))
    }
}

impl Serialize for RecordLine {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let record = &self.0;
        let mut seq = serializer.serialize_seq(None)?;
        seq.serialize_element(&record.offset)?;
        match record.content {
            Content::Value(value) => {
                seq.serialize_element(&(value.producer, value.incarnation, value.seq))?
            }
            Content::Corrupt => seq.serialize_element("corrupt")?,
            Content::Misrouted => seq.serialize_element("misrouted")?,
            Content::Foreign => seq.serialize_element("foreign")?,
        }

        if record.leader_epoch.is_some() || record.count != 1 {
            seq.serialize_element(&record.leader_epoch.unwrap_or(-1))?;
        }
        if record.count != 1 {
            seq.serialize_element(&record.count)?;
        }
        seq.end()
    }
}

impl<'de> Deserialize<'de> for RecordLine {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct RecordVisitor;
        impl<'de> Visitor<'de> for RecordVisitor {
            type Value = RecordLine;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("[offset, value, leader epoch, count]")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<RecordLine, A::Error> {
                let offset: u64 = seq
                    .next_element()?
                    .ok_or_else(|| de::Error::missing_field("offset"))?;
                let ContentLine(content) = seq
                    .next_element()?
                    .ok_or_else(|| de::Error::missing_field("value"))?;
                let leader_epoch: Option<i32> = seq.next_element()?;
                let count: u32 = seq.next_element()?.unwrap_or(1);
                while seq.next_element::<IgnoredAny>()?.is_some() {}
                let seq_fits = match content {
                    Content::Value(value) => value.seq.checked_add(u64::from(count)).is_some(),
                    _ => true,
                };
                let offset_fits = offset <= i64::MAX as u64 - u64::from(MAX_RUN_RECORDS);
                if count == 0 || count > MAX_RUN_RECORDS || !seq_fits || !offset_fits {
                    return Err(de::Error::custom("a run of records is out of range"));
                }

                Ok(RecordLine(Record {
                    offset,
                    content,
                    leader_epoch: leader_epoch.filter(|epoch| *epoch >= 0),
                    count,
                }))
            }
        }

        deserializer.deserialize_seq(RecordVisitor)
    }
}

/// A record's content: three numbers, or a string marker for an invalid record.
struct ContentLine(Content);

impl<'de> Deserialize<'de> for ContentLine {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ContentVisitor;
        impl<'de> Visitor<'de> for ContentVisitor {
            type Value = ContentLine;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("[producer, incarnation, sequence] or a marker string")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<ContentLine, A::Error> {
                let missing = || de::Error::custom("a value has three numbers");
                let producer = seq.next_element()?.ok_or_else(missing)?;
                let incarnation = seq.next_element()?.ok_or_else(missing)?;
                let value_seq = seq.next_element()?.ok_or_else(missing)?;
                Ok(ContentLine(Content::Value(Value {
                    producer,
                    incarnation,
                    seq: value_seq,
                })))
            }

            fn visit_str<E: de::Error>(self, word: &str) -> Result<ContentLine, E> {
                match word {
                    "corrupt" => Ok(ContentLine(Content::Corrupt)),
                    "misrouted" => Ok(ContentLine(Content::Misrouted)),
                    "foreign" => Ok(ContentLine(Content::Foreign)),
                    other => Err(de::Error::unknown_variant(
                        other,
                        &["corrupt", "misrouted", "foreign"],
                    )),
                }
            }
        }

        deserializer.deserialize_any(ContentVisitor)
    }
}
