//! Passwords as they are stored and compared.

use data_encoding::HEXLOWER;
use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

use super::scram::{Challenge, Verifier, hmac};
use crate::hashes::is_hash;

/// A stored password in one of its forms.
#[derive(Clone, PartialEq, Eq)]
pub enum StoredPassword {
    /// Nothing stored: nobody can log in.
    Empty,
    /// Clear text.
    Plain(String),
    /// `md5` and 32 hex digits: md5(password + user).
    Md5([u8; 32]),
    /// `SCRAM-SHA-256$…`.
    Scram(Verifier),
}

impl std::fmt::Debug for StoredPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Empty => "StoredPassword::Empty",
            Self::Plain(_) => "StoredPassword::Plain(..)",
            Self::Md5(_) => "StoredPassword::Md5(..)",
            Self::Scram(_) => "StoredPassword::Scram(..)",
        })
    }
}

impl StoredPassword {
    /// Parses a stored password. Anything but a hash is cleartext. A hash of an unknown kind
    /// becomes a verifier that no password matches.
    #[must_use]
    pub fn parse(stored: &str) -> Self {
        if stored.is_empty() {
            return Self::Empty;
        }
        if let Some(verifier) = Verifier::parse(stored) {
            return Self::Scram(verifier);
        }
        match stored
            .strip_prefix("md5")
            .map(str::as_bytes)
            .and_then(|hex| <[u8; 32]>::try_from(hex).ok())
        {
            Some(hex) if hex.iter().all(u8::is_ascii_hexdigit) => {
                Self::Md5(hex.map(|digit| digit.to_ascii_lowercase()))
            }
            _ if is_hash(stored.as_bytes()) => Self::Scram(Verifier::stand_in(
                Challenge::DEFAULT,
                stored.as_bytes(),
                "",
            )),
            _ => Self::Plain(stored.to_owned()),
        }
    }

    /// A stored password for a `user` who does not exist. Nobody knows the password. Clients are
    /// asked for it as they would be for `like`, by the default method. The result is constant for
    /// one user and `secret`, and needs no key derivation.
    #[must_use]
    pub fn stand_in(like: &str, secret: &[u8], user: &str) -> String {
        let challenge = match &Self::parse(like) {
            Self::Md5(_) => {
                let hex = md5_hex(&[&hmac(secret, &[b"md5", user.as_bytes()])]).map(char::from);
                return "md5".chars().chain(hex).collect();
            }
            Self::Scram(verifier) => {
                return Verifier::stand_in(verifier.challenge(), secret, user).to_stored();
            }
            Self::Plain(_) | Self::Empty => Challenge::DEFAULT,
        };
        Verifier::stand_in(challenge, secret, user).to_stored()
    }

    /// Whether the cleartext `password` matches.
    #[must_use]
    pub fn verify_cleartext(&self, user: &str, password: &[u8]) -> bool {
        match self {
            Self::Empty => false,
            Self::Plain(stored) => equal(stored.as_bytes(), password),
            Self::Md5(stored) => equal(stored, &md5_hex(&[password, user.as_bytes()])),
            Self::Scram(verifier) => verifier.verify_password(password),
        }
    }

    /// Whether `answer` (`md5` and hex) is right for `salt`; `None` if the stored form cannot tell.
    #[must_use]
    pub fn verify_md5(&self, user: &str, salt: [u8; 4], answer: &[u8]) -> Option<bool> {
        let inner = match self {
            Self::Plain(stored) => md5_hex(&[stored.as_bytes(), user.as_bytes()]),
            Self::Md5(stored) => *stored,
            Self::Empty | Self::Scram(_) => return None,
        };
        Some(equal(&md5_answer_of_hash(&inner, salt), answer))
    }
}

/// The text that answers AuthenticationMD5Password when the password is known.
#[must_use]
pub fn md5_answer(user: &str, password: &[u8], salt: [u8; 4]) -> [u8; 35] {
    md5_answer_of_hash(&md5_hex(&[password, user.as_bytes()]), salt)
}

/// Like [`md5_answer`], from the 32 hex digits of a stored md5 password.
#[must_use]
pub fn md5_answer_of_hash(hash: &[u8; 32], salt: [u8; 4]) -> [u8; 35] {
    let mut answer = *b"md500000000000000000000000000000000";
    answer[3..].copy_from_slice(&md5_hex(&[hash, &salt]));
    answer
}

fn md5_hex(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = Md5::new();
    for part in parts {
        hash.update(part);
    }
    let mut hex = [0; 32];
    HEXLOWER.encode_mut(&hash.finalize(), &mut hex);
    hex
}

/// Compares secrets in constant time for equal lengths.
#[must_use]
pub fn equal(left: &[u8], right: &[u8]) -> bool {
    left.ct_eq(right).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_are_recognised() {
        let scram = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";
        assert!(matches!(
            StoredPassword::parse(scram),
            StoredPassword::Scram(_)
        ));
        assert!(matches!(
            StoredPassword::parse("md562af4dd09bbb41884907a838a3233294"),
            StoredPassword::Md5(_)
        ));
        for plain in [
            "secret",
            "md5short",
            "SCRAM-SHA-256$nonsense",
            "md5zzaf4dd09bbb41884907a838a3233294",
        ] {
            assert!(
                matches!(StoredPassword::parse(plain), StoredPassword::Plain(_)),
                "{plain}"
            );
        }
        assert!(matches!(StoredPassword::parse(""), StoredPassword::Empty));
    }

    #[test]
    fn md5_exchange() {
        let salt = [0x2a, 0x3d, 0x8f, 0xe0];
        assert_eq!(
            &md5_answer("md5_user", b"password", salt),
            b"md562af4dd09bbb41884907a838a3233294"
        );
        let stored = format!(
            "md5{}",
            String::from_utf8(md5_hex(&[b"password", b"md5_user"]).to_vec()).unwrap()
        );
        for stored in ["password", stored.as_str()] {
            let stored = StoredPassword::parse(stored);
            assert_eq!(
                stored.verify_md5("md5_user", salt, b"md562af4dd09bbb41884907a838a3233294"),
                Some(true)
            );
            assert_eq!(
                stored.verify_md5("md5_user", salt, b"md562af4dd09bbb41884907a838a3233295"),
                Some(false)
            );
            assert!(stored.verify_cleartext("md5_user", b"password"));
            assert!(!stored.verify_cleartext("md5_user", b"Password"));
        }
        assert_eq!(StoredPassword::Empty.verify_md5("u", salt, b""), None);
        assert!(!StoredPassword::Empty.verify_cleartext("u", b""));
    }
}
