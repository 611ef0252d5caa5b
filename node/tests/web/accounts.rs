//! Logins, and the protection against requests from other sites.

use quorumsql_harness::cluster::Demo;
use serde_json::json;

use crate::client::{JSON, api, curl};

const CHANGE: &str = r#"{"sql": "UPDATE mysql_servers SET weight = weight"}"#;

pub(crate) fn check(demo: &Demo) {
    let call = |path: &str, options: &[&str], body: &str| {
        curl(&format!("{}{path}", api(demo, 1)), options, body)
    };
    let set_password = |password: &str| {
        let set = format!("SET admin-admin_credentials = 'admin:admin;ops:{password}'");
        demo.admin(1, &format!("{set}; LOAD ADMIN VARIABLES TO RUNTIME"));
    };
    let log_in = |password: &str| {
        let login = json!({ "user": "ops", "password": password });
        let answer = call("/session", &["-H", JSON], &login.to_string());
        let token = format!("X-CSRF-Token: {}", answer.ok()["token"].as_str().unwrap());
        let mut headers = answer.headers.lines();
        let cookie = headers.find_map(|line| line.strip_prefix("set-cookie: "));
        let (cookie, flags) = cookie.unwrap().split_once(';').unwrap();
        assert_eq!(flags, " httponly; samesite=strict");
        (format!("Cookie: {cookie}"), token)
    };
    let change = |headers: &[&str]| {
        let options: Vec<_> = headers.iter().flat_map(|header| ["-H", header]).collect();
        call("/sql", &options, CHANGE)
    };

    set_password("first");
    let (cookie, token) = log_in("first");
    let (_, other_token) = log_in("first");
    change(&[&cookie, &token, JSON]).ok();
    change(&[&cookie, JSON]).is_refused(401, "needs an admin");
    change(&[&token, JSON]).is_refused(401, "session has ended");
    change(&[&cookie, &other_token, JSON]).is_refused(401, "session has ended");
    change(&[&cookie, &token, "Content-Type: text/plain"]).is_refused(415, "application/json");
    change(&[&cookie, &token, JSON, "Sec-Fetch-Site: same-site"]).is_refused(403, "other sites");
    change(&[&cookie, &token, JSON, "Host: rebound.example"]).is_refused(403, "Host");

    call(
        "/session",
        &["-X", "DELETE", "-H", &cookie, "-H", &token],
        "",
    )
    .ok();
    change(&[&cookie, &token, JSON]).is_refused(401, "session has ended");
    let (cookie, token) = log_in("first");
    set_password("second");
    change(&[&cookie, &token, JSON]).is_refused(401, "session has ended");

    let page = curl(&format!("http://{}:6080/", demo.host(1)), &[], "");
    assert!(
        page.headers
            .contains("content-security-policy: default-src 'none'"),
        "{page:?}"
    );

    // The guesser has a separate address, because that address is locked out afterwards.
    let guesser = demo.host(9);
    let guess = |account| call("/cluster", &["--interface", &guesser, "-u", account], "");
    for _ in 0..10 {
        guess("ops:guess").is_refused(401, "wrong user or password");
    }
    guess("ops:second").is_refused(429, "too many failed logins");
    call("/cluster", &["-u", "ops:second"], "").ok();
    let audit = format!(
        "SELECT count(*), event, username, channel FROM admin_audit WHERE client_addr = '{guesser}'"
    );
    assert_eq!(
        demo.admin(1, &audit),
        [["10", "login refused", "ops", "web"]]
    );
}
