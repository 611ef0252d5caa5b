//! Logins, and the protection against requests from other sites.

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::{PATIENCE, wait_for};
use serde_json::json;

use crate::client::{Answer, JSON, api, curl};

const CHANGE: &str = r#"{"sql": "UPDATE mysql_servers SET weight = weight"}"#;

#[has_steps]
pub(crate) fn check(demo: &Demo) {
    step!(a_change_needs_a_live_session_of_this_site(demo));
    step!(pages_have_a_content_policy(demo));
    step!(a_stats_account_does_not_fill_the_log(demo));
    step!(a_guesser_is_locked_out(demo));
}

fn call(demo: &Demo, path: &str, options: &[&str], body: &str) -> Answer {
    curl(&format!("{}{path}", api(demo, 1)), options, body)
}

fn set_password(demo: &Demo, password: &str) {
    let set = format!("SET admin-admin_credentials = 'admin:admin;ops:{password}'");
    demo.admin(1, &format!("{set}; LOAD ADMIN VARIABLES TO RUNTIME"));
}

fn a_change_needs_a_live_session_of_this_site(demo: &Demo) {
    let log_in = |password: &str| {
        let login = json!({ "user": "ops", "password": password });
        let answer = call(demo, "/session", &["-H", JSON], &login.to_string());
        let token = format!("X-CSRF-Token: {}", answer.ok()["token"].as_str().unwrap());
        let mut headers = answer.headers.lines();
        let cookie = headers.find_map(|line| line.strip_prefix("set-cookie: "));
        let (cookie, flags) = cookie.unwrap().split_once(';').unwrap();
        assert_eq!(flags, " httponly; samesite=strict");
        (format!("Cookie: {cookie}"), token)
    };
    let change = |headers: &[&str]| {
        let options: Vec<_> = headers.iter().flat_map(|header| ["-H", header]).collect();
        call(demo, "/sql", &options, CHANGE)
    };

    set_password(demo, "first");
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
        demo,
        "/session",
        &["-X", "DELETE", "-H", &cookie, "-H", &token],
        "",
    )
    .ok();
    change(&[&cookie, &token, JSON]).is_refused(401, "session has ended");
    let (cookie, token) = log_in("first");
    set_password(demo, "second");
    change(&[&cookie, &token, JSON]).is_refused(401, "session has ended");
}

fn pages_have_a_content_policy(demo: &Demo) {
    let page = curl(&format!("http://{}:6080/", demo.host(1)), &[], "");
    assert!(
        page.headers
            .contains("content-security-policy: default-src 'none'"),
        "{page:?}"
    );
}

fn a_stats_account_does_not_fill_the_log(demo: &Demo) {
    // No other client has this address.
    let host = demo.host(8);
    for account in ["stats:stats", "stats:stats", "admin:admin"] {
        call(demo, "/cluster", &["--interface", &host, "-u", account], "").ok();
    }
    let logins = |user: &str| {
        let line = format!(r#"admin login user="{user}" client="{host}""#);
        demo.logs(1).matches(line.as_str()).count()
    };
    wait_for("the last login in the log", PATIENCE, || {
        logins("admin") > 0
    });
    assert_eq!(logins("stats"), 1);
}

fn a_guesser_is_locked_out(demo: &Demo) {
    set_password(demo, "second");
    // The guesser has a separate address, because that address is locked out afterwards.
    let guesser = demo.host(9);
    let guess = |account| {
        call(
            demo,
            "/cluster",
            &["--interface", &guesser, "-u", account],
            "",
        )
    };
    for _ in 0..10 {
        guess("ops:guess").is_refused(401, "wrong user or password");
    }
    guess("ops:second").is_refused(429, "too many failed logins");
    call(demo, "/cluster", &["-u", "ops:second"], "").ok();
    let audit = format!(
        "SELECT count(*), event, username, channel FROM admin_audit WHERE client_addr = '{guesser}'"
    );
    assert_eq!(
        demo.admin(1, &audit),
        [["10", "login refused", "ops", "web"]]
    );
}
