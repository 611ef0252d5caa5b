//! The shapes of the servers' password hashes. A value of such a shape is never taken for a password
//! in clear text, because whoever has read the hash could then log in.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use data_encoding::HEXLOWER_PERMISSIVE;
use ed25519_dalek::VerifyingKey;

/// MySQL and MariaDB store this for an account whose password admits nobody.
const NO_PASSWORD: &[u8] = b"*THISISNOTAVALIDPASSWORDTHATCANBEUSEDHERE";

/// Whether `text` is a hash of MySQL, MariaDB or PostgreSQL, even of a variant that is newer than
/// this build. A hash in hex counts too: it comes from a forgotten `UNHEX()`.
#[must_use]
pub fn is_hash(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"0x").unwrap_or(text);
    has_shape(text)
        || HEXLOWER_PERMISSIVE
            .decode(digits)
            .is_ok_and(|bytes| has_shape(&bytes))
}

/// Whether `text` is a valid key of MariaDB's plugin `ed25519`. Such a key has no prefix, and one
/// in 16 passwords from 32 random bytes in base 64 is valid too, so [`is_hash`] leaves it out.
#[must_use]
pub fn may_be_ed25519_key(text: &str) -> bool {
    let bytes = STANDARD_NO_PAD.decode(text).unwrap_or_default();
    VerifyingKey::try_from(&bytes[..]).is_ok_and(|key| key.to_edwards().is_torsion_free())
}

fn has_shape(text: &[u8]) -> bool {
    let is_hex =
        |digits: &[u8], count| digits.len() == count && digits.iter().all(u8::is_ascii_hexdigit);
    let ends_in_digest = text.last_chunk::<43>().is_some_and(|end| {
        end.iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"./+=".contains(byte))
    });
    match text {
        [b'*', digits @ ..] => is_hex(digits, 40) || text == NO_PASSWORD,
        [b'm', b'd', b'5', digits @ ..] => is_hex(digits, 32),
        // A salt of MySQL has any length here, because a terminal may have dropped its control characters.
        [b'$', b'A'..=b'Z', b'$', _, _, _, b'$', ..] => is_hex(&text[3..6], 3) && ends_in_digest,
        [b'$', b'5', b'$', ..] => ends_in_digest && text[text.len() - 44] == b'$',
        // MariaDB's PARSEC.
        [b'P', _, b':', ..] => ends_in_digest && text[text.len() - 44] == b':',
        _ => {
            text.starts_with(b"SCRAM-")
                && ends_in_digest
                && text.iter().filter(|byte| b"$:".contains(byte)).eq(b"$:$:")
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::mysql::auth::StoredPassword as Mysql;
    use crate::pgsql::password::StoredPassword as Pgsql;

    /// Whether the stored text is itself the password, in each protocol.
    fn logs_in(text: &str) -> [bool; 2] {
        let bytes = text.as_bytes();
        [
            Mysql::parse(bytes).verify_clear(bytes),
            Pgsql::parse(text).verify_cleartext("u", bytes),
        ]
    }

    #[test]
    fn no_hash_logs_in_and_every_password_does() {
        let salt = "s".repeat(20);
        let digest = "d".repeat(43);
        for hash in [
            format!("*{}", "A1".repeat(20)),
            format!("md5{}", "a1".repeat(16)),
            format!("$A$001${salt}{digest}"),
            format!("$A$001$lost{digest}"),
            format!("$B$001${salt}{digest}{digest}=="),
            format!("$C$00A${salt}{digest}{digest}"),
            format!("$5${salt}${digest}"),
            format!("P0:{salt}:{digest}"),
            format!("SCRAM-SHA-512$4096:{salt}${digest}:{digest}"),
            format!("0x24412430303524{}", "61".repeat(63)),
        ] {
            assert_eq!(logs_in(&hash), [false; 2], "{hash}");
        }
        for password in [
            "$ecret",
            "$5$cheap",
            "$B$00A$short",
            "P0:a:b",
            "md5sum",
            &format!("${digest}"),
            &"2a".repeat(41),
        ] {
            assert_eq!(logs_in(password), [true; 2], "{password}");
        }
    }
}
