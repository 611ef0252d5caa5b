//! Logins of users that are not in the tables, and of users with another account on the servers.

use quorumsql_config::mapping::Mapping;
use quorumsql_config::{Password, ProtocolConfig, User};
use quorumsql_errors::NodeError;
use quorumsql_servers::backend::mysql::ServerLogin;
use quorumsql_wire::mysql::auth::{StoredPassword, native_stage1};
use quorumsql_wire::mysql::server_auth::{AuthStep, Denial, Proof, ServerAuth};

use super::proof::LoginWire;
use crate::frontend::mysql::MysqlCore;
use crate::logins::lookup::{Key, pass_through};
use crate::session::DefaultHostgroup;

impl LoginWire<'_> {
    /// Lets a server overrule the outcome of an authentication, which was checked only against the
    /// last confirmed password.
    pub(crate) async fn pass_through(
        &mut self,
        key: &Key,
        auth: &mut ServerAuth,
        step: AuthStep,
    ) -> Option<AuthStep> {
        let (before, proof) = match step {
            AuthStep::Continue(_) => return Some(step),
            AuthStep::Accepted { before, proof, .. } => (before, Some(proof)),
            AuthStep::Denied(_) => (Vec::new(), auth.take_unmatched()),
        };
        let denied = Some(AuthStep::Denied(Denial::WrongPassword));
        let Some(Proof::Clear(password)) = proof else {
            return denied;
        };
        let client = self.link.peer_addr().host();
        match Box::pin(pass_through::confirms(
            &self.ctx.logins,
            key,
            &password,
            &client,
        ))
        .await
        {
            Ok(true) => Some(AuthStep::Accepted {
                before,
                proof: Proof::Clear(password),
                which: 0,
            }),
            Ok(false) => denied,
            Err(error) => self.refuse_unchecked(error),
        }
    }

    /// The user's mapping, and its login to the servers: with its `proof` or its reference, or with
    /// the password of its `backend_user`. The login lacks its character set.
    pub(crate) fn map<'a>(
        &mut self,
        side: &'a ProtocolConfig,
        user: &User,
        proof: Proof,
    ) -> Option<(Mapping<'a>, ServerLogin)> {
        // One password has one pool, whichever plugin has proved it.
        let (password, stage1) = match &proof {
            Proof::Clear(clear) => (clear.as_slice(), native_stage1(clear)),
            Proof::Stage1(stage1) => (&[][..], **stage1),
            Proof::Empty => Default::default(),
        };
        // A reference to a hash cannot log in to a server.
        let reference =
            (user.password_ref.as_ref()).filter(|_| password == user.password.as_bytes());
        let mapping = match side.mapping(&user.name, "") {
            Ok(mapping) => mapping.proved(&stage1, reference, self.ctx.logins.secret.bytes()),
            Err(error) => return self.refuse(NodeError::LoginRefused.with(error.to_string())),
        };
        if let Err(error) = self.ctx.logins.check_backend(self.link, &mapping) {
            return self.refuse_unchecked(error);
        }
        let (proof, password_ref) = match mapping.backend {
            None => (proof, reference.cloned()),
            Some((_, Password::Reference(reference))) => (Proof::Empty, Some(reference.clone())),
            Some((name, Password::Stored(stored) | Password::Given(stored))) => {
                (self.backend_proof(name, stored)?, None)
            }
        };
        let login = ServerLogin {
            password_ref,
            ..ServerLogin::new(proof, 0)
        };
        Some((mapping, login))
    }

    fn backend_proof(&mut self, name: &str, stored: &str) -> Option<Proof> {
        match StoredPassword::parse(stored.as_bytes()) {
            StoredPassword::Empty => Some(Proof::Empty),
            StoredPassword::Clear(clear) => Some(Proof::Clear(clear)),
            StoredPassword::Native(_) | StoredPassword::Sha2(_) => {
                let text = format!(
                    "the password of backend_user \"{name}\" is stored as a hash, with which no server can be logged in to"
                );
                self.refuse(NodeError::LoginRefused.with(text))
            }
        }
    }
}

impl MysqlCore {
    /// Applies `mapping` to a session whose pool key still has the user's own name.
    pub(crate) fn apply_mapping(&mut self, user: &User, mapping: &Mapping<'_>) {
        let parts = self.account.key.parts().clone().mapped(mapping);
        self.account.key = self.account.pool.key(parts);
        self.default_hostgroup = DefaultHostgroup::new(user).mapped(mapping);
    }
}
