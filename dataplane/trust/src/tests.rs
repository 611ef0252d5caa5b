use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyIdMethod, KeyPair, NameConstraints,
    RevokedCertParams, SerialNumber, date_time_ymd,
};

use super::*;

/// The settings of `openssl req -x509`, which marks the certificate as a CA.
fn marked(common_name: &str, alternative_names: &[&str]) -> CertificateParams {
    let names: Vec<String> = alternative_names.iter().map(|&name| name.into()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn self_signed(params: &CertificateParams) -> CertificateDer<'static> {
    let key = KeyPair::generate().unwrap();
    params.self_signed(&key).unwrap().der().clone()
}

fn trusting(root: &CertificateDer<'static>) -> Trust {
    Trust {
        roots: vec![root.clone()],
        revoked: Vec::new(),
    }
}

/// `ok`, or the error. Without `host`, the name is ignored.
fn verdict(trust: Trust, leaf: &CertificateDer<'_>, host: Option<&str>) -> String {
    let host_name = host.map_or(HostName::Ignored, |_| HostName::Checked);
    let host = ServerName::try_from(host.unwrap_or("other")).unwrap();
    let verifier = Verifier::new(&trust, host_name).unwrap();
    match verifier.verify_server_cert(leaf, &[], &host, &[], UnixTime::now()) {
        Ok(_) => "ok".into(),
        Err(error) => describe(&error),
    }
}

#[test]
fn a_configured_root_is_accepted_for_the_names_that_libpq_finds() {
    for (common_name, alternative_names, host, is_accepted) in [
        ("db.example", &[][..], "DB.example", true),
        ("db.example", &[], "other.example", false),
        ("*.example", &[], "db.example", true),
        ("*.example", &[], "a.db.example", false),
        ("*.0.0.1", &[], "10.0.0.1", false),
        ("10.0.0.1", &[], "10.0.0.1", true),
        ("10.0.0.1", &["db.example"], "10.0.0.1", true),
        ("10.0.0.1", &["10.0.0.2"], "10.0.0.1", false),
        ("db.example", &["10.0.0.2"], "db.example", true),
        ("db.example", &["other.example"], "db.example", false),
        ("db.example", &["other.example"], "other.example", true),
    ] {
        let leaf = self_signed(&marked(common_name, alternative_names));
        let found = verdict(trusting(&leaf), &leaf, Some(host));
        let expected = if is_accepted {
            "ok"
        } else {
            "not valid for name"
        };
        assert!(
            found.contains(expected),
            "{host} in {common_name} and {alternative_names:?}: {found}"
        );
        assert_eq!(verdict(trusting(&leaf), &leaf, None), "ok");
    }
}

#[test]
fn a_configured_root_needs_its_dates_and_purpose_and_vouches_for_no_namesake() {
    let usual = marked("db", &["db"]);
    let mut expired = usual.clone();
    expired.not_after = date_time_ymd(2001, 1, 1);
    let mut early = usual.clone();
    early.not_before = date_time_ymd(3000, 1, 1);
    let mut for_clients = usual.clone();
    for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    for (params, expected) in [
        (expired, "expired on"),
        (early, "not valid before"),
        (for_clients, "excludes TLS servers"),
    ] {
        let leaf = self_signed(&params);
        for host in [Some("db"), None] {
            let found = verdict(trusting(&leaf), &leaf, host);
            assert!(found.contains(expected), "{found}");
        }
    }
    let namesake = self_signed(&usual);
    let found = verdict(trusting(&self_signed(&usual)), &namesake, None);
    assert!(found.contains("is not itself a root"), "{found}");
}

#[test]
fn a_configured_root_can_be_revoked() {
    let key = KeyPair::generate().unwrap();
    let mut params = marked("db", &["db"]);
    params.serial_number = Some(SerialNumber::from(7_u64));
    let leaf = params.self_signed(&key).unwrap().der().clone();
    let issuer = Issuer::new(params, key);
    let list = |&(serial, from, until): &(u64, i32, i32)| {
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(from, 1, 1),
            next_update: date_time_ymd(until, 1, 1),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: SerialNumber::from(serial),
                revocation_time: date_time_ymd(2001, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&issuer).unwrap().der().clone()
    };
    for (lists, expected) in [
        (&[(7, 2001, 2100)][..], "is revoked"),
        (&[(8, 2001, 2100)], "ok"),
        (&[(8, 2001, 2100), (7, 2002, 2100)], "is revoked"),
        (&[(8, 2001, 2002)], "has expired"),
        (&[(8, 2099, 2100)], "no current revocation list"),
    ] {
        let mut trust = trusting(&leaf);
        trust.revoked = lists.iter().map(list).collect();
        let found = verdict(trust, &leaf, Some("db"));
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_common_name_does_not_escape_the_constraints_of_its_authority() {
    let constraints = NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("test.example".into())],
        excluded_subtrees: Vec::new(),
    };
    for (constraints, expected) in [(None, "ok"), (Some(constraints), "may not sign for")] {
        let key = KeyPair::generate().unwrap();
        let mut authority = marked("authority", &[]);
        authority.name_constraints = constraints;
        let root = authority.self_signed(&key).unwrap().der().clone();
        let mut server = marked("db.example", &[]);
        server.is_ca = IsCa::ExplicitNoCa;
        let leaf = server
            .signed_by(&KeyPair::generate().unwrap(), &Issuer::new(authority, key))
            .unwrap();
        let found = verdict(trusting(&root), leaf.der(), Some("db.example"));
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_renewed_root_counts_beside_the_expired_one() {
    let key = KeyPair::generate().unwrap();
    let renewed = marked("authority", &[]);
    let mut expired = renewed.clone();
    expired.not_after = date_time_ymd(2001, 1, 1);
    let roots = [&expired, &renewed].map(|root| root.self_signed(&key).unwrap().der().clone());
    let server = CertificateParams::new(["db".to_owned()]).unwrap();
    let leaf = server
        .signed_by(&KeyPair::generate().unwrap(), &Issuer::new(renewed, key))
        .unwrap();
    let mut trust = trusting(&roots[0]);
    let found = verdict(trust.clone(), leaf.der(), Some("db"));
    assert!(found.contains("\"CN=authority\" expired on"), "{found}");
    trust.roots = roots.into();
    assert_eq!(verdict(trust, leaf.der(), Some("db")), "ok");
}

/// The basic constraints are not in the copy that webpki reads.
#[test]
fn a_signed_leaf_may_be_a_ca_but_nothing_in_it_may_be_changed() {
    let key = KeyPair::generate().unwrap();
    let authority = marked("authority", &[]);
    let root = authority.self_signed(&key).unwrap().der().clone();
    let leaf = marked("db", &["db"])
        .signed_by(&KeyPair::generate().unwrap(), &Issuer::new(authority, key))
        .unwrap();
    assert_eq!(verdict(trusting(&root), leaf.der(), Some("db")), "ok");

    const IS_CA: &[u8] = &[0x30, 3, 1, 1, 0xff];
    let mut changed = leaf.der().to_vec();
    let at = changed.windows(IS_CA.len()).position(|part| part == IS_CA);
    changed[at.unwrap() + IS_CA.len() - 1] = 0;
    let found = verdict(trusting(&root), &changed.into(), Some("db"));
    assert!(found.contains("lacks the issuer"), "{found}");
}
