//! The server's side of a login: asks a client for its password, and checks the answer.

use std::sync::{Arc, OnceLock};

use quorumsql_errors::NodeError;

use crate::pgsql::error_fields::ErrorFields;
use crate::pgsql::password::StoredPassword;
use crate::pgsql::scram::{
    self, Binding, Challenge, NONCE_BYTES, ScramError, ServerExchange, Verifier,
};
use crate::pgsql::{backend, frontend};

/// Most bytes of a client's answer to an authentication request (PostgreSQL's
/// `PG_MAX_SASL_MESSAGE_LENGTH`).
pub const MESSAGE_CAP: usize = 1024;

/// How clients are asked for their password (`pgsql-authentication_method`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Method {
    /// Clear text.
    Cleartext,
    /// md5, or SCRAM if the user has only a SCRAM verifier.
    Md5,
    /// SCRAM-SHA-256, or md5 if the user has only an md5 hash.
    #[default]
    Scram,
}

/// One user's stored passwords, prepared for every method.
#[derive(Debug)]
pub struct Secrets {
    password: StoredPassword,
    additional: Option<StoredPassword>,
    /// The SCRAM salt for cleartext passwords.
    salt: Vec<u8>,
    /// The verifiers that fit the challenge's salt.
    verifiers: OnceLock<Vec<Verifier>>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier(..)")
    }
}

impl Secrets {
    /// Prepares stored passwords. `salt` is for cleartext passwords, whose verifiers are derived
    /// when the first client sends a proof. The salt is not secret, and must be equal on all nodes
    /// so that challenges are equal behind a load balancer.
    #[must_use]
    pub fn new(password: &str, additional: Option<&str>, salt: &[u8]) -> Self {
        let password = StoredPassword::parse(password);
        let additional = additional.map(StoredPassword::parse);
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

    fn is_plain(&self) -> bool {
        matches!(self.password, StoredPassword::Plain(_))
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

/// The caller's next step after a call of [`ServerAuth`]. The bytes appended to `out` must be sent
/// in every case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServerStep {
    /// Wait for the next `p` message.
    Continue,
    /// The client is authenticated. The caller sends AuthenticationOk.
    Done,
    /// Authentication has failed: send this error and close.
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
    /// The credential that the client has revealed: its password, or the text of its key.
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
    /// Starts a login: appends the first authentication request. `random` is fresh randomness;
    /// `binding` is `tls-server-end-point` of the node's certificate if the client uses TLS, so
    /// that the client can detect an impostor.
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

    /// After [`ServerStep::Done`]: a revealed credential that can log in to more servers than the
    /// stored hash, in the form that [`ClientAuth::new`](super::ClientAuth::new) takes.
    #[must_use]
    pub fn into_proof(self) -> Option<String> {
        self.revealed.filter(|_| !self.secrets.is_plain())
    }

    /// Whether checking the next message takes milliseconds.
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
                        self.revealed = (!self.secrets.is_plain()).then(|| proven.to_text());
                        backend::authentication_sasl_final(out, &last);
                        ServerStep::Done
                    }
                    Err(error) => self.scram_failed(error),
                }
            }
            ServerState::Finished => ServerStep::Failed(ErrorFields::fatal(
                NodeError::Malformed.with("unexpected password message"),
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
                NodeError::Malformed.with("invalid password packet size"),
            ));
        };
        if text.is_empty() {
            return ServerStep::Failed(ErrorFields::fatal(
                NodeError::WrongPassword.with("empty password returned by client"),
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
            return ServerStep::Failed(ErrorFields::fatal(NodeError::Malformed.with(text)));
        };
        // In SCRAM the client speaks first, so the initial response is required.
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
                ErrorFields::fatal(NodeError::Malformed.with(error.to_string())),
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

/// The error for a wrong password, and for every failure that must look like one.
#[must_use]
pub fn password_failed(user: &str) -> ErrorFields {
    ErrorFields::fatal(NodeError::WrongPassword.with(format!(
        "password authentication failed for user \"{user}\""
    )))
}
