//! The server's side of a login: it asks a client for its password and checks the answer.

use std::sync::{Arc, OnceLock};

use crate::pgsql::error_fields::ErrorFields;
use crate::pgsql::password::StoredPassword;
use crate::pgsql::scram::{
    self, Binding, Challenge, NONCE_BYTES, ScramError, ServerExchange, Verifier,
};
use crate::pgsql::{backend, frontend, sqlstate};

/// Most bytes of a client's answer to an authentication request (PostgreSQL's `PG_MAX_SASL_MESSAGE_LENGTH`).
pub const MESSAGE_CAP: usize = 1024;

/// How clients are asked for their password (`pgsql-authentication_method`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Method {
    /// Clear text.
    Cleartext,
    /// md5; SCRAM for a user of whom only a SCRAM verifier is stored.
    Md5,
    /// SCRAM-SHA-256; md5 for a user of whom only an md5 hash is stored.
    #[default]
    Scram,
}

/// What is known of one user's passwords, ready for any method.
#[derive(Debug)]
pub struct Secrets {
    password: StoredPassword,
    additional: Option<StoredPassword>,
    /// For passwords in clear text.
    salt: Vec<u8>,
    /// Those that fit the challenge.
    verifiers: OnceLock<Vec<Verifier>>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier(..)")
    }
}

impl Secrets {
    /// Of stored passwords. `salt` is for those in clear text, whose verifiers are derived when the first client has sent a proof. Equal salts
    /// on all nodes keep challenges equal through a load balancer; not secret.
    #[must_use]
    pub fn new(password: &str, additional: Option<&str>, salt: &[u8]) -> Self {
        let (password, additional) = (
            StoredPassword::parse(password),
            additional.map(StoredPassword::parse),
        );
        Self {
            password,
            additional,
            salt: salt.to_vec(),
            verifiers: OnceLock::new(),
        }
    }

    fn stored(&self) -> impl Iterator<Item = &StoredPassword> {
        std::iter::once(&self.password).chain(&self.additional)
    }

    fn challenge(&self) -> Challenge<'_> {
        match &self.password {
            StoredPassword::Scram(verifier) => verifier.challenge(),
            StoredPassword::Empty | StoredPassword::Plain(_) | StoredPassword::Md5(_) => {
                Challenge {
                    salt: &self.salt,
                    iterations: scram::DEFAULT_ITERATIONS,
                }
            }
        }
    }

    /// Whether a proof can be checked without deriving anything.
    fn are_derived(&self) -> bool {
        self.verifiers.get().is_some()
            || !self
                .stored()
                .any(|stored| matches!(stored, StoredPassword::Plain(_)))
    }

    fn verifiers(&self) -> &[Verifier] {
        let challenge = self.challenge();
        let verifier_of = |stored: &StoredPassword| match stored {
            StoredPassword::Plain(text) => Some(Verifier::derive(
                text.as_bytes(),
                &self.salt,
                scram::DEFAULT_ITERATIONS,
            )),
            StoredPassword::Scram(verifier) => Some(verifier.clone()),
            StoredPassword::Empty | StoredPassword::Md5(_) => None,
        };
        self.verifiers.get_or_init(|| {
            self.stored()
                .filter_map(verifier_of)
                .filter(|verifier| verifier.challenge() == challenge)
                .collect()
        })
    }
}

/// What to do after a step of [`ServerAuth`]. What was appended to `out` is to be sent in any case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServerStep {
    /// Wait for the next `p` message.
    Continue,
    /// The client is who it says. AuthenticationOk is the caller's to send.
    Done,
    /// It is not: send this error and close.
    Failed(ErrorFields),
}

/// The server's side of one login.
///
/// ```text
/// Cleartext ─p─► Done | Failed      Md5 ─p─► Done | Failed      SaslInitial ─p─► SaslFinal ─p─► Done | Failed
/// ```
pub struct ServerAuth {
    user: String,
    secrets: Arc<Secrets>,
    binding: Option<Box<[u8]>>,
    state: ServerState,
    /// What the client has revealed: its password, or the text of its key.
    revealed: Option<String>,
}

enum ServerState {
    Cleartext,
    Md5([u8; 4]),
    SaslInitial([u8; NONCE_BYTES]),
    SaslFinal(Box<ServerExchange>),
    Finished,
}

impl ServerAuth {
    /// Starts a login: appends the first authentication request. `random` is fresh randomness; `binding` is
    /// `tls-server-end-point` of our certificate when the client has come by TLS, so that it can tell us from an impostor.
    #[must_use]
    pub fn start(
        user: &str,
        secrets: Arc<Secrets>,
        method: Method,
        binding: Option<&[u8]>,
        random: [u8; NONCE_BYTES],
        out: &mut Vec<u8>,
    ) -> Self {
        let md5_only = matches!(secrets.password, StoredPassword::Md5(_));
        let scram_only = matches!(secrets.password, StoredPassword::Scram(_));
        let state = match method {
            Method::Cleartext => {
                backend::authentication_cleartext(out);
                ServerState::Cleartext
            }
            Method::Md5 | Method::Scram if (method == Method::Md5 && !scram_only) || md5_only => {
                let salt = [random[0], random[1], random[2], random[3]];
                backend::authentication_md5(out, salt);
                ServerState::Md5(salt)
            }
            Method::Md5 | Method::Scram => {
                let mechanisms = [scram::MECHANISM_PLUS, scram::MECHANISM];
                backend::authentication_sasl(
                    out,
                    if binding.is_some() {
                        &mechanisms
                    } else {
                        &mechanisms[1..]
                    },
                );
                ServerState::SaslInitial(random)
            }
        };
        Self {
            user: user.to_owned(),
            secrets,
            binding: binding.map(Into::into),
            state,
            revealed: None,
        }
    }

    /// Behind [`ServerStep::Done`]: what logs the client in to servers better than the hash that
    /// is stored, as [`ClientAuth::new`](super::ClientAuth::new) takes it.
    #[must_use]
    pub fn into_proof(self) -> Option<String> {
        let is_plain = matches!(self.secrets.password, StoredPassword::Plain(_));
        self.revealed.filter(|_| !is_plain)
    }

    /// Whether the next message is checked by what takes milliseconds.
    #[must_use]
    pub fn is_dear(&self) -> bool {
        match self.state {
            ServerState::SaslFinal(_) => !self.secrets.are_derived(),
            ServerState::Cleartext => self
                .secrets
                .stored()
                .any(|stored| matches!(stored, StoredPassword::Scram(_))),
            ServerState::Md5(_) | ServerState::SaslInitial(_) | ServerState::Finished => false,
        }
    }

    /// Takes the body of the client's next `p` message.
    pub fn on_message(&mut self, body: &[u8], out: &mut Vec<u8>) -> ServerStep {
        match std::mem::replace(&mut self.state, ServerState::Finished) {
            ServerState::Cleartext => {
                let text = frontend::decode_password(body).ok();
                self.revealed = text.and_then(|text| String::from_utf8(text.to_vec()).ok());
                self.on_password(body, StoredPassword::verify_cleartext)
            }
            ServerState::Md5(salt) => self.on_password(body, |stored, user, text| {
                stored.verify_md5(user, salt, text) == Some(true)
            }),
            ServerState::SaslInitial(nonce) => self.on_sasl_initial(body, &nonce, out),
            ServerState::SaslFinal(exchange) => {
                match exchange.finish_with_key(body, self.secrets.verifiers()) {
                    Ok((last, proven)) => {
                        self.revealed = Some(proven.to_text());
                        backend::authentication_sasl_final(out, &last);
                        ServerStep::Done
                    }
                    Err(error) => self.scram_failed(error),
                }
            }
            ServerState::Finished => ServerStep::Failed(ErrorFields::fatal(
                sqlstate::PROTOCOL_VIOLATION,
                "unexpected password message",
            )),
        }
    }

    fn on_password(
        &self,
        body: &[u8],
        verify: impl Fn(&StoredPassword, &str, &[u8]) -> bool,
    ) -> ServerStep {
        let Ok(text) = frontend::decode_password(body) else {
            return ServerStep::Failed(ErrorFields::fatal(
                sqlstate::PROTOCOL_VIOLATION,
                "invalid password packet size",
            ));
        };
        if text.is_empty() {
            return ServerStep::Failed(ErrorFields::fatal(
                sqlstate::INVALID_PASSWORD,
                "empty password returned by client",
            ));
        }
        if self
            .secrets
            .stored()
            .any(|stored| verify(stored, &self.user, text))
        {
            ServerStep::Done
        } else {
            self.failed()
        }
    }

    fn on_sasl_initial(
        &mut self,
        body: &[u8],
        nonce: &[u8; NONCE_BYTES],
        out: &mut Vec<u8>,
    ) -> ServerStep {
        let Ok((mechanism, data)) = frontend::decode_sasl_initial_response(body) else {
            return self.scram_failed(ScramError::Malformed);
        };
        let binding = match &self.binding {
            Some(data) if mechanism == scram::MECHANISM_PLUS.as_bytes() => {
                Some(Binding::Bound(data))
            }
            Some(_) if mechanism == scram::MECHANISM.as_bytes() => Some(Binding::NotChosen),
            None if mechanism == scram::MECHANISM.as_bytes() => Some(Binding::NotOffered),
            _ => None,
        };
        let Some(binding) = binding else {
            let text = "client selected an invalid SASL authentication mechanism";
            return ServerStep::Failed(ErrorFields::fatal(sqlstate::PROTOCOL_VIOLATION, text));
        };
        // SCRAM begins with the client's word; who leaves it out has nothing to say.
        let Some(data) = data else {
            return self.scram_failed(ScramError::Malformed);
        };
        match ServerExchange::start(self.secrets.challenge(), data, nonce, binding) {
            Ok((exchange, challenge)) => {
                backend::authentication_sasl_continue(out, &challenge);
                self.state = ServerState::SaslFinal(Box::new(exchange));
                ServerStep::Continue
            }
            Err(error) => self.scram_failed(error),
        }
    }

    fn scram_failed(&self, error: ScramError) -> ServerStep {
        match error {
            ScramError::Malformed | ScramError::ChannelBinding => ServerStep::Failed(
                ErrorFields::fatal(sqlstate::PROTOCOL_VIOLATION, error.to_string()),
            ),
            ScramError::WrongPassword
            | ScramError::ServerSignature
            | ScramError::Iterations(_)
            | ScramError::OtherVerifier => self.failed(),
        }
    }

    fn failed(&self) -> ServerStep {
        ServerStep::Failed(password_failed(&self.user))
    }
}

/// The error of a wrong password, and of everything that must look like one.
#[must_use]
pub fn password_failed(user: &str) -> ErrorFields {
    ErrorFields::fatal(
        sqlstate::INVALID_PASSWORD,
        format!("password authentication failed for user \"{user}\""),
    )
}
