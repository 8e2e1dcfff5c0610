//! Avro's binary encoding, to and from plain JSON: a union is its value, a decimal a number, a date or time
//! a string, and bytes `{"hex": DIGITS}`.

mod decode;
mod encode;
mod schema;
mod temporal;
#[cfg(test)]
mod tests;

pub(crate) use decode::decode;
pub(crate) use encode::encode;
pub(crate) use schema::AvroSchema;
