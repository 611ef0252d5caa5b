//! The server's side of a login: chooses a client's plugin, and checks that its replies prove the
//! password.
//!
//! ```text
//! begin ─┬─ (the first reply is for the right plugin) ──► on_reply ─► Accepted | Denied | Continue(0x01 0x04) ─► on_reply ─► …
//!        └─ AuthSwitchRequest ─► the client's next reply ──┘
//! ```
//! Without TLS the password after `0x01 0x04` is encrypted with a [`ServerKey`], for whose public
//! part the client may ask first (`0x02`). The caller frames these payloads as packets, continuing
//! the sequence. `on_reply` takes milliseconds when [`ServerAuth::is_dear`]: it must then run off
//! the worker's thread.
//!
//! This module does not know whether an account exists: an unknown user gets a stored password too
//! ([`StoredPassword::stand_in`]).

mod key;

use std::sync::Arc;

use zeroize::Zeroizing;

pub use key::ServerKey;

use super::auth::{
    Stage1, StoredPassword, equal, native_stage1, native_stage2, native_verify, sha2_verify,
};
use super::handshake::{AuthSwitch, CACHING_SHA2, CLEAR, NATIVE, Scramble};

/// The credential that a client's login has revealed, with which the node can log in to servers.
#[derive(Clone, PartialEq, Eq)]
pub enum Proof {
    /// The account has no password.
    Empty,
    /// The password itself is known.
    Clear(Zeroizing<Vec<u8>>),
    /// `SHA1(password)` is known: enough for `mysql_native_password`.
    Stage1(Zeroizing<Stage1>),
}

impl std::fmt::Debug for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Empty => "Empty",
            Self::Clear(_) => "Clear(…)",
            Self::Stage1(_) => "Stage1(…)",
        })
    }
}

/// Why a login fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denial {
    /// A wrong password, an unknown user or a malformed reply. All get 1045 with the same text.
    WrongPassword,
    /// The stored hash can be checked only against the cleartext password, and neither TLS nor a
    /// key can protect that.
    NeedsSecureChannel,
}

/// The caller's next step in a login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuthStep {
    /// Send this payload and pass the client's next payload to [`ServerAuth::on_reply`].
    Continue(Vec<u8>),
    /// The client is authenticated. Send `before`, unless empty, as a packet of its own, then OK.
    Accepted {
        /// `0x01 0x03` of the fast path, or nothing.
        before: Vec<u8>,
        /// The credential that the client has proved.
        proof: Proof,
        /// The index of the matching password in `passwords`.
        which: usize,
    },
    /// Send ERR and close.
    Denied(Denial),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Plugin {
    Native,
    CachingSha2,
    Clear,
}

impl Plugin {
    fn named(name: &[u8]) -> Option<Self> {
        if name == NATIVE.as_bytes() {
            Some(Self::Native)
        } else if name == CACHING_SHA2.as_bytes() {
            Some(Self::CachingSha2)
        } else if name == CLEAR.as_bytes() {
            Some(Self::Clear)
        } else {
            None
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Native => NATIVE,
            Self::CachingSha2 => CACHING_SHA2,
            Self::Clear => CLEAR,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Expect {
    /// The reply of the current plugin to the scramble.
    Reply,
    /// The password and a NUL, after `0x01 0x04`, or the request for the node's public key.
    FullPassword,
    /// The password and a NUL, encrypted with the key that was sent.
    EncryptedPassword,
}

/// One login, from the client's first reply to the end.
#[derive(Debug)]
#[must_use]
pub struct ServerAuth {
    passwords: Vec<StoredPassword>,
    /// The account's cleartext password, learned from an earlier full authentication.
    known_clear: Option<Zeroizing<Vec<u8>>>,
    secure: bool,
    plugin: Plugin,
    scramble: Scramble,
    expect: Expect,
    key: Option<Arc<ServerKey>>,
    /// A password from the client that matches none of `passwords`.
    unmatched: Option<Proof>,
}

/// A client's first reply, with its context.
#[derive(Debug)]
pub struct FirstReply<'a> {
    /// The plugin named in the node's greeting. `None` for COM_CHANGE_USER, whose reply many
    /// clients leave empty until they are asked.
    pub offered: Option<&'a str>,
    /// The scramble of the node's greeting, which serves for the whole connection, as on a MariaDB
    /// server. In `mysql_change_user()`, MariaDB's C library ignores the scramble of an
    /// AuthSwitchRequest (`native_password_auth_client` in `plugins/auth/my_auth.c`).
    pub scramble: Scramble,
    /// Plugin that the client names.
    pub client_plugin: Option<&'a [u8]>,
    /// The client's reply to the scramble.
    pub reply: &'a [u8],
    /// The connection is TLS or a Unix socket, so a password may travel as cleartext.
    pub secure: bool,
}

impl ServerAuth {
    /// Chooses the plugin. `passwords` are the account's, the primary first. `known_clear` is the
    /// primary as cleartext, if an earlier login has proved it. Returns the packet that asks for a
    /// new reply, or `None` if the first reply is for the right plugin and can be checked.
    pub fn begin(
        passwords: Vec<StoredPassword>,
        known_clear: Option<Zeroizing<Vec<u8>>>,
        first: &FirstReply<'_>,
    ) -> (Self, Option<Vec<u8>>) {
        let named = first.client_plugin.and_then(Plugin::named);
        let offered = first
            .offered
            .and_then(|name| Plugin::named(name.as_bytes()));
        let spoken = if first.client_plugin.is_some() {
            named
        } else {
            Some(Plugin::Native)
        };
        let plugin = choose(&passwords, spoken, first.secure);
        let replied_for_it =
            spoken == Some(plugin) && (plugin == Plugin::Clear || offered == Some(plugin));
        let without_plugins =
            first.client_plugin.is_none() && plugin == Plugin::Native && !first.reply.is_empty();
        let answers = replied_for_it || without_plugins;
        let auth = Self {
            passwords,
            known_clear,
            secure: first.secure,
            plugin,
            scramble: first.scramble,
            expect: Expect::Reply,
            key: None,
            unmatched: None,
        };
        let asked = (!answers).then(|| auth.switch_request());
        (auth, asked)
    }

    /// Lets a client without TLS send its password, encrypted with this key.
    pub fn offer_key(&mut self, key: Arc<ServerKey>) {
        self.key = Some(key);
    }

    /// The denied password, if the client has sent it as cleartext. A database server may still
    /// accept it.
    pub fn take_unmatched(&mut self) -> Option<Proof> {
        self.unmatched.take()
    }

    /// Takes the primary password that another login has proved meanwhile.
    pub fn learn(&mut self, known_clear: Option<Zeroizing<Vec<u8>>>) {
        self.known_clear = known_clear.or(self.known_clear.take());
    }

    /// Whether the next reply is checked by a hash or a key that takes milliseconds.
    #[must_use]
    pub fn is_dear(&self) -> bool {
        if self.expect != Expect::Reply && !self.secure {
            return true;
        }
        let in_clear = self.expect == Expect::FullPassword || self.plugin == Plugin::Clear;
        let known = usize::from(self.known_clear.is_some());
        in_clear
            && self.secure
            && self
                .passwords
                .iter()
                .skip(known)
                .any(|password| matches!(password, StoredPassword::Sha2(_)))
    }

    fn switch_request(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        AuthSwitch {
            plugin: self.plugin.name().as_bytes(),
            data: &self.scramble,
        }
        .encode(&mut payload);
        payload
    }

    /// Name of the plugin in use.
    #[must_use]
    pub const fn plugin(&self) -> &'static str {
        self.plugin.name()
    }

    /// Handles the client's next payload.
    #[must_use]
    pub fn on_reply(&mut self, payload: &[u8]) -> AuthStep {
        match (self.expect, self.plugin) {
            (Expect::FullPassword, _) if !self.secure && payload == [2] => self.send_key(),
            (Expect::FullPassword | Expect::EncryptedPassword, _) if !self.secure => {
                self.encrypted(payload)
            }
            (Expect::FullPassword | Expect::EncryptedPassword, _) | (_, Plugin::Clear) => {
                self.full(payload)
            }
            (Expect::Reply, Plugin::Native) => self.native(payload),
            (Expect::Reply, Plugin::CachingSha2) => self.fast(payload),
        }
    }

    fn native(&self, reply: &[u8]) -> AuthStep {
        for (which, password) in self.passwords.iter().enumerate() {
            let proof = match password {
                StoredPassword::Empty => reply.is_empty().then_some(Proof::Empty),
                StoredPassword::Clear(clear) => {
                    native_verify(&native_stage2(&native_stage1(clear)), &self.scramble, reply)
                        .map(|_| Proof::Clear(clear.clone()))
                }
                StoredPassword::Native(stage2) => native_verify(stage2, &self.scramble, reply)
                    .map(|stage1| Proof::Stage1(Zeroizing::new(stage1))),
                StoredPassword::Sha2(_) => None,
            };
            if let Some(proof) = proof {
                return AuthStep::Accepted {
                    before: Vec::new(),
                    proof,
                    which,
                };
            }
        }
        AuthStep::Denied(Denial::WrongPassword)
    }

    fn fast(&mut self, reply: &[u8]) -> AuthStep {
        // An empty password travels as an empty packet, or as a lone NUL after a switch.
        if reply.is_empty() || reply == [0] {
            return match self
                .passwords
                .iter()
                .position(|password| *password == StoredPassword::Empty)
            {
                Some(which) => AuthStep::Accepted {
                    before: Vec::new(),
                    proof: Proof::Empty,
                    which,
                },
                None => AuthStep::Denied(Denial::WrongPassword),
            };
        }
        let mut only_full = false;
        for (which, password) in self.passwords.iter().enumerate() {
            let clear = match password {
                StoredPassword::Clear(clear) => Some(clear),
                StoredPassword::Native(_) | StoredPassword::Sha2(_) => {
                    only_full = true;
                    self.known_clear.as_ref()
                }
                StoredPassword::Empty => None,
            };
            if let Some(clear) = clear.filter(|clear| sha2_verify(clear, &self.scramble, reply)) {
                return AuthStep::Accepted {
                    before: vec![1, 3],
                    proof: Proof::Clear(clear.clone()),
                    which,
                };
            }
        }
        match (only_full, self.secure || self.key.is_some()) {
            (false, _) => AuthStep::Denied(Denial::WrongPassword),
            (true, false) => AuthStep::Denied(Denial::NeedsSecureChannel),
            (true, true) => {
                self.expect = Expect::FullPassword;
                AuthStep::Continue(vec![1, 4])
            }
        }
    }

    fn send_key(&mut self) -> AuthStep {
        self.expect = Expect::EncryptedPassword;
        match self.key.as_ref().and_then(|key| key.public_pem()) {
            Some(pem) => AuthStep::Continue([&[1], pem.as_bytes()].concat()),
            None => AuthStep::Denied(Denial::NeedsSecureChannel),
        }
    }

    /// Bytes that do not decrypt are denied like a wrong password, so that the denial reveals
    /// nothing about the key.
    fn encrypted(&mut self, payload: &[u8]) -> AuthStep {
        let key = self.key.as_ref();
        match key.and_then(|key| key.decrypt(payload, &self.scramble)) {
            Some(clear) => self.full(&clear),
            None => AuthStep::Denied(Denial::WrongPassword),
        }
    }

    fn full(&mut self, payload: &[u8]) -> AuthStep {
        let password = payload.strip_suffix(&[0]).unwrap_or(payload);
        let fits = |(which, stored): (usize, &StoredPassword)| match &self.known_clear {
            Some(known) if which == 0 => equal(known, password),
            _ => stored.verify_clear(password),
        };
        match self.passwords.iter().enumerate().position(fits) {
            Some(which) if password.is_empty() => AuthStep::Accepted {
                before: Vec::new(),
                proof: Proof::Empty,
                which,
            },
            Some(which) => AuthStep::Accepted {
                before: Vec::new(),
                proof: Proof::Clear(Zeroizing::new(password.to_vec())),
                which,
            },
            None => {
                self.unmatched = Some(Proof::Clear(Zeroizing::new(password.to_vec())));
                AuthStep::Denied(Denial::WrongPassword)
            }
        }
    }
}

/// The plugin that fits both the client and the stored password.
fn choose(passwords: &[StoredPassword], spoken: Option<Plugin>, secure: bool) -> Plugin {
    match (spoken, passwords.first()) {
        (Some(Plugin::Clear), _) if secure => Plugin::Clear,
        // A native hash can be checked against a caching_sha2 client only by full authentication.
        (Some(Plugin::CachingSha2), Some(StoredPassword::Native(_))) if !secure => Plugin::Native,
        (Some(Plugin::CachingSha2), _) | (_, Some(StoredPassword::Sha2(_))) => Plugin::CachingSha2,
        _ => Plugin::Native,
    }
}

#[cfg(test)]
mod tests;
