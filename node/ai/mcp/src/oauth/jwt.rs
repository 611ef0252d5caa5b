//! Verifies an access token, a signed JWT, with the library `jsonwebtoken`.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use serde_json::{Map, Value};

use super::claims::Claims;
use super::signature;
use crate::auth_error::AuthError;

/// How far the issuer's clock may be ahead of the node's, in seconds.
const CLOCK_SKEW: u64 = 60;

/// A public key of the issuer.
pub(super) struct Key {
    id: Option<String>,
    /// The key decides which algorithms are possible, and the token only chooses among them.
    algorithms: Vec<Algorithm>,
    public: DecodingKey,
}

impl Key {
    /// Reads a member of a key set. Returns `None` for shared secrets, for keys that encrypt and
    /// for unknown kinds.
    pub(super) fn of_jwk(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk[name].as_str();
        let point = || DecodingKey::from_ec_components(text("x")?, text("y")?).ok();
        let (public, mut algorithms) = match (text("kty")?, text("crv")) {
            ("RSA", _) => (
                DecodingKey::from_rsa_components(text("n")?, text("e")?).ok()?,
                AlgorithmFamily::Rsa.algorithms().to_vec(),
            ),
            ("EC", Some("P-256")) => (point()?, vec![Algorithm::ES256]),
            ("EC", Some("P-384")) => (point()?, vec![Algorithm::ES384]),
            ("OKP", Some("Ed25519")) => (
                DecodingKey::from_ed_components(text("x")?).ok()?,
                vec![Algorithm::EdDSA],
            ),
            _ => return None,
        };
        if let Some(stated) = text("alg") {
            let stated: Algorithm = stated.parse().ok()?;
            algorithms.retain(|algorithm| *algorithm == stated);
        }
        let signs = text("use").is_none_or(|purpose| purpose == "sig");
        (signs && !algorithms.is_empty()).then(|| Self {
            id: text("kid").map(str::to_owned),
            algorithms,
            public,
        })
    }

    fn fits(&self, header: &Header) -> bool {
        self.algorithms.contains(&header.alg) && (header.kid.is_none() || header.kid == self.id)
    }
}

/// A bearer token that has the form of a JWT.
pub(super) struct Token<'a> {
    text: &'a str,
    header: Header,
}

impl<'a> Token<'a> {
    /// Reads the header. Keys and URLs in a header are never used.
    pub(super) fn parse(text: &'a str) -> Result<Self, AuthError> {
        match jsonwebtoken::decode_header(text) {
            // `crit` names extensions that a receiver must understand, and this one knows none.
            Ok(header) if header.crit.is_none() => Ok(Self { text, header }),
            _ => Err(AuthError::Invalid),
        }
    }

    /// Checks the signature, the issuer, the audience and the time.
    pub(super) fn verify(
        &self,
        keys: &[Key],
        issuer: &str,
        audiences: &[String],
    ) -> Result<Claims, AuthError> {
        signature::install();
        let validation = validation(self.header.alg, issuer, audiences);
        for key in keys.iter().filter(|key| key.fits(&self.header)) {
            let error = match jsonwebtoken::decode(self.text, &key.public, &validation) {
                Ok(token) => return bearer_claims(token.claims),
                Err(error) => error,
            };
            return Err(match error.kind() {
                ErrorKind::InvalidSignature => continue,
                ErrorKind::ExpiredSignature => AuthError::Expired,
                ErrorKind::ImmatureSignature => AuthError::Early,
                ErrorKind::InvalidIssuer => AuthError::Issuer,
                ErrorKind::InvalidAudience => AuthError::Audience,
                ErrorKind::MissingRequiredClaim(_) => AuthError::Incomplete,
                _ => AuthError::Invalid,
            });
        }
        Err(AuthError::Signature)
    }
}

/// A token with `cnf` (RFC 7800) counts only with proof of a key, by DPoP or mutual TLS. The node
/// checks no such proof, and taking the token without one would let a thief use it.
fn bearer_claims(claims: Map<String, Value>) -> Result<Claims, AuthError> {
    if claims.get("cnf").is_some_and(|key| !key.is_null()) {
        return Err(AuthError::Bound);
    }
    Claims::new(claims).ok_or(AuthError::Incomplete)
}

fn validation(algorithm: Algorithm, issuer: &str, audiences: &[String]) -> Validation {
    let mut validation = Validation::new(algorithm);
    // The library skips the check of a claim that is absent or has another type, unless the claim
    // is required.
    validation.set_required_spec_claims(&["iss", "aud", "exp"]);
    validation.set_issuer(&[issuer]);
    validation.set_audience(audiences);
    validation.validate_nbf = true;
    // The second setting takes the leeway back from `exp`, so that it holds for `nbf` only.
    validation.leeway = CLOCK_SKEW;
    validation.reject_tokens_expiring_in_less_than = CLOCK_SKEW;
    validation
}
