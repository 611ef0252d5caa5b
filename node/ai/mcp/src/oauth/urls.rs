//! The URLs of the issuer and of this server, and the well-known URLs that follow from them.

use reqwest::Url;

/// The path of a protected resource's metadata (RFC 9728). The resource's own path follows it.
pub(crate) const METADATA_PATH: &str = "/.well-known/oauth-protected-resource";

/// The values of `mcp-oauth_issuer` and `mcp-oauth_resource`. The node has checked that each has
/// HTTPS or is on loopback.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Urls {
    /// As the admin has written it: tokens and metadata must have the same characters.
    pub(crate) issuer: String,
    /// As the admin has written it: clients compare it with the URL that they call.
    pub(crate) resource: String,
    /// Where clients find this server's metadata.
    pub(crate) metadata: Url,
    issuer_url: Url,
}

impl Urls {
    /// Parses both values. `None` means that OAuth is off.
    pub(crate) fn parse(issuer: &str, resource: &str) -> Result<Option<Self>, String> {
        if issuer.is_empty() {
            return Ok(None);
        }
        let parse = |name, text| Url::parse(text).map_err(|_| format!("{name} is no URL"));
        let issuer_url = parse("mcp-oauth_issuer", issuer)?;
        let mut metadata = parse("mcp-oauth_resource", resource)?;
        let path = format!("{METADATA_PATH}{}", metadata.path().trim_end_matches('/'));
        metadata.set_path(&path);
        Ok(Some(Self {
            issuer: issuer.into(),
            resource: resource.into(),
            metadata,
            issuer_url,
        }))
    }

    /// Where the issuer's metadata may be, by RFC 8414 and OpenID Connect, in the order of the MCP
    /// specification.
    pub(super) fn issuer_metadata(&self) -> Vec<Url> {
        let own = self.issuer_url.path().trim_end_matches('/');
        let mut paths = vec![
            format!("/.well-known/oauth-authorization-server{own}"),
            format!("/.well-known/openid-configuration{own}"),
            format!("{own}/.well-known/openid-configuration"),
        ];
        paths.dedup();
        let with_path = |path: &String| {
            let mut url = self.issuer_url.clone();
            url.set_path(path);
            url
        };
        paths.iter().map(with_path).collect()
    }

    /// Checks the `jwks_uri` of the issuer's metadata. Only an issuer without TLS, which is on
    /// loopback, may name a URL without TLS, and only on its own host.
    pub(super) fn key_set(&self, jwks_uri: &str) -> Option<Url> {
        let url = Url::parse(jwks_uri).ok()?;
        let issuer = &self.issuer_url;
        let is_beside_issuer = url.scheme() == issuer.scheme() && url.host() == issuer.host();
        (url.scheme() == "https" || is_beside_issuer).then_some(url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(issuer: &str) -> Result<Option<Urls>, String> {
        Urls::parse(issuer, "https://mcp.test/db/mcp")
    }

    #[test]
    fn only_keys_on_loopback_go_without_tls() {
        let takes = |issuer, keys| urls(issuer).unwrap().unwrap().key_set(keys).is_some();
        assert!(takes("https://id.test", "https://keys.test/k?p=1"));
        assert!(takes("http://127.0.0.1", "http://127.0.0.1/k"));
        assert!(!takes("https://id.test", "http://id.test/k"));
        assert!(!takes("https://id.test", "http://127.0.0.1/k"));
        assert!(!takes("http://127.0.0.1", "http://keys.test/k"));
    }

    #[test]
    fn well_known_paths_go_before_the_own_path() {
        let urls = urls("https://id.test/realm/").unwrap().unwrap();
        assert_eq!(
            urls.metadata.as_str(),
            "https://mcp.test/.well-known/oauth-protected-resource/db/mcp"
        );
        let places = urls.issuer_metadata();
        assert_eq!(
            places.iter().map(Url::path).collect::<Vec<_>>(),
            [
                "/.well-known/oauth-authorization-server/realm",
                "/.well-known/openid-configuration/realm",
                "/realm/.well-known/openid-configuration"
            ]
        );
    }
}
