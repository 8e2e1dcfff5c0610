//! Reads fixed-size fields and varints from a slice, without trusting any length.

use super::Mismatch;

pub(crate) struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Cursor<'a> {
        Cursor(bytes)
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.0
    }

    pub(crate) fn read_bytes(&mut self, length: i64) -> Result<&'a [u8], Mismatch> {
        let Ok(length) = usize::try_from(length) else {
            return Err(Mismatch::new(format!("the length {length} is invalid")));
        };
        let Some((taken, rest)) = self.0.split_at_checked(length) else {
            return Err(Mismatch::new("the data ends too early"));
        };
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn read_text(&mut self, length: i64) -> Result<&'a str, Mismatch> {
        str::from_utf8(self.read_bytes(length)?).map_err(|_| Mismatch::new("a string is not UTF-8"))
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Mismatch> {
        let bytes = self.read_bytes(N as i64)?;
        Ok(bytes.try_into().expect("N bytes were read"))
    }

    pub(crate) fn read_varint(&mut self) -> Result<u64, Mismatch> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.read_array::<1>()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Mismatch::new("a varint is longer than ten bytes"))
    }

    pub(crate) fn read_zigzag(&mut self) -> Result<i64, Mismatch> {
        let encoded = self.read_varint()?;
        Ok((encoded >> 1) as i64 ^ -((encoded & 1) as i64))
    }

    /// Bytes that are left over mean that the data has another format, which only happened to fit so far.
    pub(crate) fn expect_end(&self) -> Result<(), Mismatch> {
        match self.0.len() {
            0 => Ok(()),
            1 => Err(Mismatch::new("1 byte is left over")),
            left => Err(Mismatch::new(format!("{left} bytes are left over"))),
        }
    }
}

pub(crate) fn write_zigzag(out: &mut Vec<u8>, value: i64) {
    let mut encoded = ((value << 1) ^ (value >> 63)) as u64;
    while encoded >= 0x80 {
        out.push(encoded as u8 | 0x80);
        encoded >>= 7;
    }
    out.push(encoded as u8);
}
