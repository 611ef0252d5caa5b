//! Certificates made by the recipes in the servers' manuals.

use quorumsql_harness::certificates::Files;
use quorumsql_harness::process::run;

const NEW_KEY: &str = "-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256";

/// A directory with the authority `ca`, a `server` of version 1, and the authority `forged`, which
/// has the name of `ca` and another key.
pub(crate) struct Pki(Files);

impl Pki {
    pub(crate) fn new() -> Self {
        let pki = Self(Files::default());
        for name in ["ca", "forged"] {
            pki.shell(&format!(
                "openssl req -x509 {NEW_KEY} -subj /CN=ca -keyout {name}.key -out {name}.pem"
            ));
        }
        pki.issue_with("-nodes -newkey rsa:2048", "server", "ca", "");
        pki.0.give_to_server("server.key");
        let text = pki.shell("openssl x509 -in server.pem -noout -text");
        assert!(text.contains("Version: 1 "), "{text}");
        let settings = "[ca]\ndefault_ca = own\n[own]\ndatabase = index\ncrlnumber = number\n\
                        default_md = sha256\ndefault_crl_days = 9\n";
        pki.0.write("ca.cnf", settings);
        pki
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Makes `NAME.pem` and `NAME.key`. Without alternative names, the certificate has version 1.
    pub(crate) fn issue(&self, name: &str, authority: &str, alternative_names: &str) {
        self.issue_with(NEW_KEY, name, authority, alternative_names);
    }

    fn issue_with(&self, key: &str, name: &str, authority: &str, alternative_names: &str) {
        let mut extensions = "";
        if !alternative_names.is_empty() {
            self.0
                .write("names", &format!("subjectAltName = {alternative_names}"));
            extensions = "-extfile names";
        }
        self.shell(&format!(
            "openssl req -new {key} -subj /CN={name} -keyout {name}.key -out request
             openssl x509 -req -in request -CA {authority}.pem -CAkey {authority}.key \
             {extensions} -out {name}.pem"
        ));
    }

    /// Writes a CRL of `ca` that revokes one certificate, and returns the path.
    pub(crate) fn revoke(&self, name: &str) -> String {
        let ca = "openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key";
        self.shell(&format!(
            ": >index; echo 01 >number; {ca} -revoke {name}.pem; {ca} -gencrl -out {name}.crl"
        ));
        self.path(&format!("{name}.crl"))
    }

    pub(crate) fn shell(&self, script: &str) -> String {
        run(&["env", "-C", &self.path(""), "sh", "-ec", script])
    }
}
