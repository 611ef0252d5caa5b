//! The RSA key with which clients of `caching_sha2_password` encrypt their password when they have
//! no TLS.

use std::fmt;
use std::sync::OnceLock;

use crypto_primes::{Flavor, is_prime};
use rsa::pkcs1::DecodeRsaPrivateKey;
use rsa::pkcs8::{DecodePrivateKey, EncodePublicKey, LineEnding};
use rsa::traits::PublicKeyParts;
use rsa::{BoxedUint, PrivateKey};
use sha1::Sha1;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::mysql::handshake::Scramble;

/// The size of a derived key, as in MySQL, and the smallest size of a configured key.
const BITS: u32 = 2048;
/// The largest size of a configured key. Unauthenticated clients can make the node compute with the
/// key.
const MAX_BITS: u32 = 4096;
const EXPONENT: u64 = 65_537;

/// A private key. Its first use may take a second, and each later one milliseconds.
pub struct ServerKey {
    seed: Zeroizing<[u8; 32]>,
    key: OnceLock<Option<PrivateKey>>,
}

impl ServerKey {
    /// Derives the key from `secret`, always with the same result. The key is computed when a
    /// client first needs it.
    #[must_use]
    pub fn derived(secret: &[u8]) -> Self {
        let seed = Sha256::new().chain_update("RSA key").chain_update(secret);
        Self {
            seed: Zeroizing::new(seed.finalize().into()),
            key: OnceLock::new(),
        }
    }

    /// Reads an unencrypted key of 2048 to 4096 bits, as PKCS #8 or PKCS #1. Ignores the text around it.
    #[must_use]
    pub fn from_pem(text: &str) -> Option<Self> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let is_boundary = |line: &&str| line.ends_with("PRIVATE KEY-----");
        let lines: Vec<_> = lines.skip_while(|line| !is_boundary(line)).collect();
        let end = 1 + lines.iter().skip(1).position(is_boundary)?;
        let pem = Zeroizing::new(lines[..=end].join("\n"));
        let key = PrivateKey::from_pkcs8_pem(&pem)
            .ok()
            .or_else(|| PrivateKey::from_pkcs1_pem(&pem).ok())
            .filter(|key| (BITS..=MAX_BITS).contains(&key.n().bit_width()))?;
        Some(Self {
            seed: Zeroizing::default(),
            key: Some(key).into(),
        })
    }

    fn key(&self) -> Option<&PrivateKey> {
        self.key.get_or_init(|| derive(&self.seed)).as_ref()
    }

    /// The public key in the form that clients receive.
    #[must_use]
    pub fn public_pem(&self) -> Option<String> {
        let public = self.key()?.to_public_key();
        public.to_public_key_pem(LineEnding::LF).ok()
    }

    /// Decrypts a client's password and its NUL. The computation is blinded, so that its duration
    /// does not depend on the client's bytes.
    pub(super) fn decrypt(&self, cipher: &[u8], scramble: &Scramble) -> Option<Zeroizing<Vec<u8>>> {
        let mut clear = Zeroizing::new(self.key()?.oaep_decrypt::<Sha1>(cipher).ok()?);
        for (byte, mask) in clear.iter_mut().zip(scramble.iter().cycle()) {
            *byte ^= mask;
        }
        Some(clear)
    }
}

impl fmt::Debug for ServerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerKey(…)")
    }
}

/// Clients pin a cluster's public key, so the result for a seed must never change. That rules out
/// the library's generator, whose search for primes differs between its versions.
fn derive(seed: &[u8; 32]) -> Option<PrivateKey> {
    let mut primes = (0..)
        .filter_map(|number| candidate(seed, number))
        .filter(|candidate| is_prime(Flavor::Any, candidate));
    // About one pair in 30,000 does not fit the exponent.
    (0..8).find_map(|_| PrivateKey::from_p_q(primes.next()?, primes.next()?, EXPONENT.into()).ok())
}

/// A number of half the key's size that no small prime divides.
fn candidate(seed: &[u8; 32], number: u64) -> Option<BoxedUint> {
    const BLOCKS: usize = BITS as usize / 2 / 256;
    const SMALL_PRIMES: [u32; 15] = [3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41, 43, 47, 53];

    let mut bytes = Zeroizing::new([0; BLOCKS * 32]);
    for (block, counter) in bytes.chunks_mut(32).zip(number * BLOCKS as u64 + 1..) {
        let hash = Sha256::new().chain_update(seed);
        block.copy_from_slice(&hash.chain_update(counter.to_be_bytes()).finalize());
    }
    // With the two highest bits, the product of two such numbers has the full size.
    *bytes.first_mut()? |= 0xc0;
    *bytes.last_mut()? |= 1;
    let remainders = SMALL_PRIMES.map(|prime| {
        let shift_in = |remainder, byte: &u8| (remainder * 256 + u32::from(*byte)) % prime;
        (prime, bytes.iter().fold(0, shift_in))
    });
    let distance = (0..1 << 20).step_by(2).find(|distance| {
        let is_coprime = |(prime, remainder): &(u32, u32)| (remainder + distance) % prime != 0;
        remainders.iter().all(is_coprime)
    })?;
    let start = BoxedUint::from_be_slice(&*bytes, BITS / 2).ok()?;
    Some(start.wrapping_add(BoxedUint::from(distance)))
}

#[cfg(test)]
mod tests {
    use rsa::pkcs1::EncodeRsaPrivateKey;
    use rsa::pkcs8::EncodePrivateKey;

    use super::*;
    use crate::mysql::auth::rsa_encrypt;

    const SCRAMBLE: Scramble = *b"abcdefgh12345678ABCD";

    #[test]
    fn a_secret_has_one_key_which_files_can_hold_too() {
        let key = ServerKey::derived(b"one");
        let public = key.public_pem();
        assert_eq!(public, ServerKey::derived(b"one").public_pem());
        assert_ne!(public, ServerKey::derived(b"two").public_pem());
        let private = key.key().unwrap();
        for pem in [
            private.to_pkcs8_pem(LineEnding::LF).unwrap().to_string(),
            format!(
                "a note\n{}{}\nanother\n",
                public.as_ref().unwrap(),
                *private.to_pkcs1_pem(LineEnding::CRLF).unwrap()
            ),
        ] {
            assert_eq!(ServerKey::from_pem(&pem).unwrap().public_pem(), public);
        }
        assert!(ServerKey::from_pem(&public.unwrap()).is_none());
    }

    /// Clients have pinned the keys that earlier versions derived.
    #[test]
    fn a_secret_keeps_the_public_key_of_earlier_versions() {
        let keys = ["one", "two", "three"].map(|secret| ServerKey::derived(secret.as_bytes()));
        let pems = keys.map(|key| key.public_pem().unwrap());
        assert_eq!(pems.concat(), include_str!("../testdata/derived_keys.pem"));
    }

    #[test]
    fn only_what_was_encrypted_for_it_is_read() {
        let key = ServerKey::derived(b"one");
        let pem = key.public_pem().unwrap();
        bolero::check!()
            .with_type::<(Vec<u8>, u8)>()
            .for_each(|(bytes, at)| {
                assert!(key.decrypt(bytes, &SCRAMBLE).is_none());
                assert!(ServerKey::from_pem(&String::from_utf8_lossy(bytes)).is_none());
                let password = &bytes[..bytes.len().min(200)];
                let mut cipher = rsa_encrypt(pem.as_bytes(), password, &SCRAMBLE).unwrap();
                let clear = key.decrypt(&cipher, &SCRAMBLE).unwrap();
                assert_eq!(*clear, [password, &[0]].concat());
                cipher[usize::from(*at)] ^= 1;
                assert!(key.decrypt(&cipher, &SCRAMBLE).is_none());
            });
    }
}
