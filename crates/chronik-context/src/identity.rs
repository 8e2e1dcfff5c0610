//! Decides from the flags and the client properties who logs in, and reads that identity's password or token.

use std::time::Duration;

use chronik_security::credentials::Sasl;
use chronik_security::{Mechanism, Secret, jwt};

use crate::grant::Grant;
use crate::prompt::prompt_secret;
use crate::properties::{CLIENT_SECRET, Properties, TOKEN_URL};
use crate::source::Source;
use crate::{Access, Error, Interaction, config};

/// The shortest time between two reads of a source.
const MIN_RENEWAL: Duration = Duration::from_secs(1);
/// The pause after a source has failed to renew a token.
pub(crate) const FAILED_RENEWAL: Duration = Duration::from_secs(10);
/// For a token that does not say when it expires.
const OPAQUE_RENEWAL: Duration = Duration::from_secs(300);

/// A SASL login, and where its secret comes from.
#[derive(Debug)]
pub(crate) struct Identity {
    mechanism: Mechanism,
    /// Empty for a token.
    user: String,
    origin: Origin,
}

#[derive(Debug)]
enum Origin {
    /// From the client properties or from a prompt.
    Fixed(Secret),
    Source(Source),
    Grant(Box<Grant>),
}

impl Identity {
    /// Returns `None` if there is no login. The flags take precedence over the properties.
    pub(crate) fn resolve(
        flags: &Access,
        properties: &Properties,
        interaction: Interaction,
    ) -> Result<Option<Identity>, Error> {
        let mut access = flags.clone();
        if properties.uses_sasl()? && access.token_from.is_none() {
            let mechanism = properties.get("sasl.mechanism").unwrap_or_default();
            if mechanism == "AWS_MSK_IAM" {
                return Err(Error::usage(
                    "AWS_MSK_IAM is not supported, but the same listener takes a signed token",
                )
                .hint("add --token-from command:LINE with AWS's token signer"));
            }

            if !mechanism.eq_ignore_ascii_case(Mechanism::OauthBearer.name()) {
                // Without a mechanism Kafka's clients use Kerberos, which is refused like any unknown one.
                access
                    .sasl_mechanism
                    .get_or_insert_with(|| mechanism.to_owned());
                if access.sasl_user.is_none() {
                    access.sasl_user = properties.get("sasl.username").map(str::to_owned);
                }
            } else if access.sasl_user.is_none() {
                return Ok(Some(Identity {
                    mechanism: Mechanism::OauthBearer,
                    user: String::new(),
                    origin: token_endpoint(&access, properties, interaction)?,
                }));
            }
        }

        let Some(mechanism) = access.mechanism()? else {
            return Ok(None);
        };
        let user = access.sasl_user.clone().unwrap_or_default();
        let origin = match access.source()? {
            Some(source) => Origin::Source(source),
            None => Origin::Fixed(find_password(&user, properties, interaction)?),
        };
        Ok(Some(Identity {
            mechanism,
            user,
            origin,
        }))
    }

    /// Also returns the time after which the secret is to be read again.
    pub(crate) fn read(&self, interaction: Interaction) -> Result<(Sasl, Option<Duration>), Error> {
        let is_token = self.mechanism == Mechanism::OauthBearer;
        let mut pause = None;
        let secret = match &self.origin {
            Origin::Fixed(secret) => secret.clone(),
            Origin::Source(source) => {
                let secret =
                    source.read(if is_token { "token" } else { "password" }, interaction)?;
                pause = match source {
                    // A pipe can be read only once.
                    Source::File(path) if path.is_file() => Some(MIN_RENEWAL),
                    Source::Command(_) if is_token => {
                        Some(renewal_pause(&secret, config::wall_ms()))
                    }
                    _ => None,
                };
                secret
            }
            Origin::Grant(grant) => {
                let token = grant.fetch_token(interaction)?;
                pause = Some(match token.lifetime {
                    Some(lifetime) => pause_within(lifetime),
                    None => renewal_pause(&token.secret, config::wall_ms()),
                });
                token.secret
            }
        };

        let sasl = if is_token {
            Sasl::Token(secret)
        } else {
            Sasl::Password {
                mechanism: self.mechanism,
                user: self.user.clone(),
                password: secret,
            }
        };
        Ok((sasl, pause))
    }
}

fn token_endpoint(
    access: &Access,
    properties: &Properties,
    interaction: Interaction,
) -> Result<Origin, Error> {
    let Some(url) = properties.get(TOKEN_URL) else {
        return Err(Error::usage("OAUTHBEARER needs a token")
            .hint(format!("set {TOKEN_URL}, or add --token-from SOURCE")));
    };
    // The Java client reads a token from a file in this way.
    if let Some(path) = url.strip_prefix("file:") {
        return Ok(Origin::Source(Source::File(path.into())));
    }

    let client_secret = match (access.source()?, properties.get(CLIENT_SECRET)) {
        (Some(source), _) => source.read("client secret", interaction)?,
        (None, Some(secret)) => secret.into(),
        (None, None) => {
            return Err(
                Error::usage("a token endpoint needs a client secret").hint(format!(
                    "set {CLIENT_SECRET}, or add --password-from SOURCE"
                )),
            );
        }
    };
    Ok(Origin::Grant(Box::new(Grant::new(
        url,
        client_secret,
        properties,
    )?)))
}

/// Takes the password from the properties unless they are for another user, and otherwise prompts for it.
fn find_password(
    user: &str,
    properties: &Properties,
    interaction: Interaction,
) -> Result<Secret, Error> {
    if let Some(password) = properties.get("sasl.password")
        && properties
            .get("sasl.username")
            .is_none_or(|named| named == user)
    {
        return Ok(password.into());
    }
    if interaction == Interaction::Allowed
        && let Some(password) = prompt_secret(&format!("Password for {user}:"))?
    {
        return Ok(password);
    }

    Err(Error::usage(format!(
        "no password for user {user}, and no terminal for a prompt"
    ))
    .hint("add --password-from file:PATH, env:NAME or command:LINE"))
}

fn renewal_pause(token: &Secret, now_ms: u64) -> Duration {
    match jwt::unverified_expiry_ms(token).map(|expiry| expiry.checked_sub(now_ms)) {
        Some(Some(left_ms)) => pause_within(Duration::from_millis(left_ms)),
        Some(None) => FAILED_RENEWAL,
        None => OPAQUE_RENEWAL,
    }
}

/// Three quarters of a token's remaining life: before a Kafka connection would log in again with it.
fn pause_within(lifetime: Duration) -> Duration {
    (lifetime / 4 * 3).max(MIN_RENEWAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jwt_is_renewed_before_it_expires() {
        let token = jwt::TestSigner::new("key")
            .sign(&serde_json::json!({ "exp": 1_100 }))
            .into();
        assert_eq!(renewal_pause(&token, 1_000_000), Duration::from_secs(75));
        assert_eq!(renewal_pause(&token, 1_099_999), MIN_RENEWAL);
        assert_eq!(renewal_pause(&token, 2_000_000), FAILED_RENEWAL);
        assert_eq!(renewal_pause(&"opaque".into(), 0), OPAQUE_RENEWAL);
    }
}
