//! The one message of SASL PLAIN (RFC 4616). The server answers a correct one with no bytes.

use crate::Secret;
use crate::sasl::{Error, check_user, to_text};

const MAX_MESSAGE_BYTES: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
pub struct Message {
    pub user: String,
    pub password: Secret,
}

pub fn parse(message: &[u8]) -> Result<Message, Error> {
    let mut fields = to_text(message, MAX_MESSAGE_BYTES)?.split('\0');
    let [Some(id), Some(user), Some(password), None] = std::array::from_fn(|_| fields.next())
    else {
        return Err(Error::Malformed("PLAIN has three fields, separated by NUL"));
    };

    check_user(user).map_err(Error::Malformed)?;
    if password.is_empty() {
        return Err(Error::Malformed("the password is empty"));
    }
    if !id.is_empty() && id != user {
        return Err(Error::AuthorizationId);
    }

    Ok(Message {
        user: user.to_owned(),
        password: Secret::new(password),
    })
}

pub fn encode(user: &str, password: &Secret) -> Result<Vec<u8>, Error> {
    check_user(user).map_err(Error::UnusableCredentials)?;
    let password = password.expose();
    if password.is_empty() || password.contains('\0') {
        return Err(Error::UnusableCredentials(
            "the password is empty or contains NUL",
        ));
    }
    Ok(["", user, password].join("\0").into_bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_three_fields_for_one_user_are_accepted() {
        assert_eq!(parse(b"tim\0tim\0pw").unwrap().user, "tim");
        assert_eq!(parse(b"root\0tim\0pw"), Err(Error::AuthorizationId));
        for bad in [
            "",
            "tim\0pw",
            "\0\0pw",
            "\0tim\0",
            "\0tim\0pw\0",
            "\0t\nm\0pw",
        ] {
            assert!(
                matches!(parse(bad.as_bytes()), Err(Error::Malformed(_))),
                "{bad:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_message_survives_encoding(user in "[ -~é]{1,20}", password in "[^\\x00]{1,20}") {
            let password = Secret::new(password);
            let message = encode(&user, &password).unwrap();
            prop_assert_eq!(parse(&message), Ok(Message { user, password }));
        }
    }
}
