//! A certificate's subject in the form of RFC 2253, as Java's `X500Principal.getName` prints it.

use std::fmt::Write;

use x509_parser::asn1_rs::{Any, Class, FromDer, Tag, ToDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::Error;

/// Bounds the time that mapping rules take.
const MAX_NAME_BYTES: usize = 4096;
/// Every other attribute, the e-mail address included, is printed as its OID and its encoded value.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];
const STRING_TAGS: [Tag; 6] = [
    Tag::Utf8String,
    Tag::PrintableString,
    Tag::Ia5String,
    Tag::T61String,
    Tag::GeneralString,
    Tag::BmpString,
];

/// Reads a DER certificate, and does not verify it.
pub fn subject(certificate: &[u8]) -> Result<String, Error> {
    let (_, certificate) = X509Certificate::from_der(certificate).map_err(|_| Error::Subject)?;
    // The parser drops the rest of a name that it cannot read, and cuts the raw bytes there: a second parse then fails.
    format_name(certificate.subject().as_raw()).ok_or(Error::Subject)
}

pub(crate) fn format_name(der: &[u8]) -> Option<String> {
    if der.len() > MAX_NAME_BYTES {
        return None;
    }

    let (_, name) = X509Name::from_der(der).ok()?;
    let mut parts = Vec::new();
    for part in name.iter() {
        let attributes: Option<Vec<String>> = part.iter().map(format_attribute).collect();
        parts.push(attributes?.join("+"));
    }

    parts.reverse();
    Some(parts.join(","))
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = format_oid(attribute.attr_type().as_bytes())?;
    let keyword = KEYWORDS
        .iter()
        .find(|(known, _)| *known == oid)
        .map(|(_, keyword)| *keyword);
    if let (Some(keyword), Some(text)) = (keyword, as_text(attribute.attr_value())) {
        return Some(format!("{keyword}={}", escape(text)));
    }

    let mut formatted = format!("{}=#", keyword.unwrap_or(&oid));
    for byte in attribute.attr_value().to_der_vec().ok()? {
        write!(formatted, "{byte:02x}").ok()?;
    }
    Some(formatted)
}

/// The parser's own function is wrong for a second arc above 39.
fn format_oid(encoded: &[u8]) -> Option<String> {
    let mut arcs = Vec::new();
    for bytes in encoded.split_inclusive(|&byte| byte < 0x80) {
        let append = |arc: u128, &byte: &u8| Some(arc.checked_mul(128)? + u128::from(byte & 0x7f));
        let mut arc = bytes.iter().try_fold(0, append)?;
        if arcs.is_empty() {
            let first = (arc / 40).min(2);
            arcs.push(first.to_string());
            arc -= first * 40;
        }
        arcs.push(arc.to_string());
    }

    Some(arcs.join("."))
}

/// Java 17 reads every string type as UTF-8. It replaces invalid bytes, which gives different subjects the same name;
/// such a value is printed in hex here.
fn as_text<'a>(value: &Any<'a>) -> Option<&'a str> {
    let is_string = value.class() == Class::Universal && STRING_TAGS.contains(&value.tag());
    if is_string {
        str::from_utf8(value.data).ok()
    } else {
        None
    }
}

fn escape(text: &str) -> String {
    let blanks = [' ', '\r'];
    let inner =
        text.len() - text.trim_start_matches(blanks).len()..text.trim_end_matches(blanks).len();
    let mut escaped = String::new();
    for (index, character) in text.char_indices() {
        if character == '\0' {
            escaped.push_str("\\00");
            continue;
        }
        if ",=+<>#;\"\\".contains(character) || !inner.contains(&index) {
            escaped.push('\\');
        }
        escaped.push(character);
    }

    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_printed_as_java_17_prints_them() {
        for (hex, expected) in [
            ("3000", ""),
            (
                "3020311e301c06035504030c15612c623d632b643c653e6623673b6822695c6a2f6b",
                r#"CN=a\,b\=c\+d\<e\>f\#g\;h\"i\\j/k"#,
            ),
            (
                "30133111300f06035504030c082020612020622020",
                r"CN=\ \ a  b\ \ ",
            ),
            ("300e310c300a06035504030c03202020", r"CN=\ \ \ "),
            ("300e310c300a06035504030c03610062", r"CN=a\00b"),
            ("300f310d300b06035504030c045a6fc3ab", "CN=Zoë"),
            ("300f310d300b06035504031e04005a006f", r"CN=\00Z\00o"),
            ("300d310b3009060355040312023132", "CN=#12023132"),
            ("300c310a300806035504050c0178", "2.5.4.5=#0c0178"),
            ("300c310a300806038837010c0178", "2.999.1=#0c0178"),
            ("30133111300f060a0992268993f22c6401190c0178", "DC=x"),
            (
                "302331153009060355040b0c027a7a300806035504030c0161310a300806035504030c0162",
                "CN=b,OU=zz+CN=a",
            ),
            (
                "3046310b300906035504061302444531133011060355040a0c0a41636d652c20496e632e\
                 310e300c06035504030c05616c6963653112301006092a864886f70d0109011603614062",
                r"1.2.840.113549.1.9.1=#1603614062,CN=alice,O=Acme\, Inc.,C=DE",
            ),
            // The one difference: Java prints a replacement character.
            ("300e310c300a060355040314035a6feb", "CN=#14035a6feb"),
        ] {
            let der: Vec<u8> = (0..hex.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
                .collect();
            assert_eq!(format_name(&der).as_deref(), Some(expected));
        }
    }

    #[test]
    fn the_subject_is_read_from_a_certificate() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(rcgen::DnType::OrganizationName, "Acme");
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "alice");

        let certificate = params
            .self_signed(&rcgen::KeyPair::generate().unwrap())
            .unwrap();
        assert_eq!(subject(certificate.der()).unwrap(), "CN=alice,O=Acme");
        assert_eq!(subject(b"not a certificate"), Err(Error::Subject));
    }
}
