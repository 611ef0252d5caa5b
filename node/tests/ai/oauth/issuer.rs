//! An issuer on loopback whose keys and tokens the test chooses.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey as _};
use serde_json::{Value, json};

pub(super) const RESOURCE: &str = "https://mcp.test/db/mcp";

pub(super) struct Key {
    pub(super) id: &'static str,
    pair: KeyPair,
}

impl Key {
    pub(super) fn new(id: &'static str) -> Self {
        let pair = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        Self { id, pair }
    }

    pub(super) fn sign(&self, header: &Value, claims: &Value) -> String {
        let parts = [header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
        let text = parts.join(".");
        let signature = self.pair.sign(text.as_bytes()).unwrap();
        format!("{text}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
    }
}

#[derive(Default)]
struct Published {
    keys: Value,
    fetches: u64,
}

pub(super) struct Issuer {
    /// With a path, and with metadata only at the last place at which a node looks.
    pub(super) url: String,
    pub(super) key: Key,
    published: Arc<Mutex<Published>>,
}

impl Issuer {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/realm", listener.local_addr().unwrap());
        let published = Arc::<Mutex<Published>>::default();
        let issuer = Self {
            url: url.clone(),
            key: Key::new("first"),
            published: published.clone(),
        };
        issuer.publish();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                serve(stream, &url, &published);
            }
        });
        issuer
    }

    /// Withdraws the present key.
    pub(super) fn rotate(&mut self, id: &'static str) {
        self.key = Key::new(id);
        self.publish();
    }

    /// How often the keys have been fetched.
    pub(super) fn fetches(&self) -> u64 {
        self.published.lock().fetches
    }

    /// The claims of `u1` of the group `support`, with `changes`. Null removes a claim.
    pub(super) fn claims(&self, changes: Value) -> Value {
        let mut claims = json!({
            "iss": self.url, "aud": RESOURCE, "exp": now() + 3600, "sub": "u1", "groups": ["staff", "support"],
        });
        let all = claims.as_object_mut().unwrap();
        all.extend(changes.as_object().unwrap().clone());
        all.retain(|_, value| !value.is_null());
        claims
    }

    pub(super) fn token(&self, changes: Value) -> String {
        self.token_by(&self.key, changes)
    }

    pub(super) fn token_by(&self, key: &Key, changes: Value) -> String {
        let header = json!({"alg": "EdDSA", "kid": key.id});
        key.sign(&header, &self.claims(changes))
    }

    fn publish(&self) {
        let x = BASE64_URL_SAFE_NO_PAD.encode(self.key.pair.public_key_raw());
        self.published.lock().keys = json!([
            {"kty": "a kind of the future"},
            {"kty": "OKP", "crv": "Ed25519", "kid": self.key.id, "x": x},
        ]);
    }
}

/// Seconds since 1970.
pub(super) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs()
}

fn serve(mut stream: TcpStream, url: &str, published: &Mutex<Published>) {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let (status, body) = match head.first().and_then(|line| line.split(' ').nth(1)) {
        Some("/realm/.well-known/openid-configuration") => (
            200,
            json!({"issuer": url, "jwks_uri": format!("{url}/keys")}),
        ),
        Some("/realm/keys") => {
            let mut published = published.lock();
            published.fetches += 1;
            (200, json!({"keys": published.keys}))
        }
        _ => (404, json!({})),
    };
    let answer = format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{body}");
    let _node_has_left = stream.write_all(answer.as_bytes());
}
