//! The salted hashes of MySQL's plugins `caching_sha2_password` and `sha256_password`.

use std::fmt;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA512};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::{equal, sha256};

/// The fixed rounds of `sha256_password`, and MySQL 8's default for `caching_sha2_password`.
const USUAL_ROUNDS: u32 = 5000;
/// The most rounds that a stored hash may require, because a client waits while they are computed.
const MAX_ROUNDS: u32 = 100_000;
/// The digits of crypt's base 64.
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The longest password that `caching_sha2_password` hashes (MySQL's `MAX_PLAINTEXT_LENGTH`). A
/// round's cost grows with the password, and the sender is not authenticated yet.
pub const MAX_HASHED_PASSWORD: usize = 256;

/// A hash of the form `$A$…`, `$B$…` or `$5$…`.
#[derive(Clone, PartialEq, Eq)]
pub struct Sha2Hash {
    rounds: u32,
    salt: [u8; 20],
    output: Output,
}

#[derive(Clone, PartialEq, Eq)]
enum Output {
    /// The characters of sha256-crypt, in `$A$…` and `$5$…`.
    Crypt([u8; 43]),
    /// The bytes of PBKDF2 with HMAC-SHA-512, in `$B$…`.
    Pbkdf2([u8; 64]),
}

impl Sha2Hash {
    /// A hash that no password matches.
    pub const UNMATCHED: Self = Self {
        rounds: 0,
        salt: [b'.'; 20],
        output: Output::Crypt([b'.'; 43]),
    };

    /// Hashes a password with a salt, as MySQL 8 does for `caching_sha2_password`.
    #[must_use]
    pub fn new(password: &[u8], salt: [u8; 20]) -> Self {
        Self {
            rounds: USUAL_ROUNDS,
            salt,
            output: Output::Crypt(sha256_crypt(password, &salt, USUAL_ROUNDS)),
        }
    }

    /// Turns random bytes into a printable salt. MySQL's salts are ASCII without NUL and `$`.
    #[must_use]
    pub fn salt(random: [u8; 20]) -> [u8; 20] {
        random.map(|byte| ALPHABET[usize::from(byte % 64)])
    }

    /// Parses `$A$005$<salt><digest>`, the same with `$B$`, or `$5$<salt>$<digest>`. A hash with too
    /// many rounds is accepted, but matches no password.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (form, rest) = text.split_first_chunk::<3>()?;
        let (rounds, rest) = if form == b"$5$" {
            (USUAL_ROUNDS, rest)
        } else {
            let (thousands, rest) = rest.split_first_chunk::<3>()?;
            let thousands = u32::from_str_radix(std::str::from_utf8(thousands).ok()?, 16).ok()?;
            (thousands * 1000, rest.strip_prefix(b"$")?)
        };
        let (&salt, digest) = rest.split_first_chunk::<20>()?;
        let output = match form {
            b"$5$" => Output::Crypt(digest.strip_prefix(b"$")?.try_into().ok()?),
            b"$A$" => Output::Crypt(digest.try_into().ok()?),
            b"$B$" => Output::Pbkdf2(BASE64.decode(digest).ok()?.try_into().ok()?),
            _ => return None,
        };
        Some(Self {
            rounds,
            salt,
            output,
        })
    }

    /// The hash as `caching_sha2_password` stores it.
    #[must_use]
    pub fn text(&self) -> Vec<u8> {
        let (form, digest) = match self.output {
            Output::Crypt(characters) => ('A', characters.to_vec()),
            Output::Pbkdf2(bytes) => ('B', BASE64.encode(bytes).into_bytes()),
        };
        let head = format!("${form}${:03X}$", self.rounds / 1000);
        [head.as_bytes(), &self.salt, &digest].concat()
    }

    /// A hash that takes as long to check as this one, and whose password nobody knows.
    pub(super) fn stand_in(&self, random: &[u8; 32]) -> Self {
        let characters = crypt_base64(random);
        Self {
            rounds: self.rounds,
            salt: std::array::from_fn(|at| characters[at]),
            output: match self.output {
                Output::Crypt(_) => Output::Crypt(characters),
                Output::Pbkdf2(_) => Output::Pbkdf2(std::array::from_fn(|at| random[at % 32])),
            },
        }
    }

    /// Whether any password can match.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        (1000..=MAX_ROUNDS).contains(&self.rounds)
    }

    /// The rounds needed to check `password`; 0 if it cannot match.
    #[must_use]
    pub fn rounds_for(&self, password: &[u8]) -> u32 {
        let may_fit = password.len() <= MAX_HASHED_PASSWORD && self.is_usable();
        if may_fit { self.rounds } else { 0 }
    }

    /// Checks a cleartext password. Takes [`Self::rounds_for`] rounds: a few milliseconds at the
    /// servers' default.
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        NonZeroU32::new(self.rounds_for(password)).is_some_and(|rounds| match &self.output {
            Output::Crypt(digest) => {
                equal(&sha256_crypt(password, &self.salt, rounds.get()), digest)
            }
            Output::Pbkdf2(digest) => {
                pbkdf2::verify(PBKDF2_HMAC_SHA512, rounds, &self.salt, password, digest).is_ok()
            }
        })
    }
}

impl fmt::Debug for Sha2Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha2Hash(…)")
    }
}

/// sha256-crypt ("Unix crypt using SHA-256 and SHA-512", Ulrich Drepper, version 0.6), the 43
/// characters of its digest. MySQL uses it with a salt of 20 bytes of any value.
fn sha256_crypt(password: &[u8], salt: &[u8], rounds: u32) -> [u8; 43] {
    let b = sha256(&[password, salt, password]);
    let mut hash = Sha256::new();
    hash.update(password);
    hash.update(salt);
    update_repeated(&mut hash, &b, password.len());
    let mut bits = password.len();
    while bits > 0 {
        hash.update(if bits & 1 == 1 { &b[..] } else { password });
        bits >>= 1;
    }
    let mut a: [u8; 32] = hash.finalize().into();

    let mut hash = Sha256::new();
    for _ in 0..password.len() {
        hash.update(password);
    }
    let p = repeated(&hash.finalize().into(), password.len());
    let mut hash = Sha256::new();
    for _ in 0..16 + usize::from(a[0]) {
        hash.update(salt);
    }
    let s = repeated(&hash.finalize().into(), salt.len());

    for round in 0..rounds {
        let mut hash = Sha256::new();
        hash.update(if round % 2 == 1 { &p[..] } else { &a[..] });
        if round % 3 != 0 {
            hash.update(&s);
        }
        if round % 7 != 0 {
            hash.update(&p);
        }
        hash.update(if round % 2 == 1 { &a[..] } else { &p[..] });
        a = hash.finalize().into();
    }
    crypt_base64(&a)
}

fn update_repeated(hash: &mut Sha256, block: &[u8; 32], mut length: usize) {
    while length > 0 {
        let part = length.min(block.len());
        hash.update(&block[..part]);
        length -= part;
    }
}

fn repeated(block: &[u8; 32], length: usize) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(block.iter().copied().cycle().take(length).collect())
}

/// The base 64 of crypt: groups of three bytes in the algorithm's order, low six bits first.
fn crypt_base64(digest: &[u8; 32]) -> [u8; 43] {
    let mut text = [0; 43];
    let mut at = 0;
    let mut put = |mut value: u32, count: usize| {
        for _ in 0..count {
            text[at] = ALPHABET[(value & 0x3f) as usize];
            value >>= 6;
            at += 1;
        }
    };
    let byte = |index: usize| u32::from(digest[index % 32]);
    for group in 0..10 {
        // (0,10,20) (21,1,11) (12,22,2) (3,13,23) …: each group starts 21 further, modulo 30.
        let first = group * 21 % 30;
        let second = (first + 10) % 30;
        let third = (first + 20) % 30;
        put(byte(first) << 16 | byte(second) << 8 | byte(third), 4);
    }
    put(byte(31) << 8 | byte(30), 3);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_test_vector_matches() {
        assert_eq!(
            &sha256_crypt(b"Hello world!", b"saltstring", 5000),
            b"5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5"
        );
    }
}
