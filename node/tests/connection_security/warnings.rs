//! A server's warning at login reaches the operator.

use quorumsql_harness::servers::{Postgres, Server};
use quorumsql_harness::wait::{PATIENCE, contains, equal, wait_for};

use crate::lab::Lab;

#[test]
fn a_warning_at_login_is_a_problem_until_a_login_has_none() {
    let lab = Lab::start(Server::Postgres(Postgres::start(&[])), 1);
    lab.root("CREATE ROLE ann LOGIN PASSWORD 'secret'; ALTER ROLE ann SET default_text_search_config = 'missing'");
    lab.user("ann", "secret", r#"{"sharing": "never"}"#);
    let ann = lab.login("ann", "secret");
    let cause = || {
        lab.ask(
            1,
            "SELECT cause FROM stats_problems WHERE kind = 'server_warning'",
        )
    };

    lab.admits(&ann);
    wait_for("the problem", PATIENCE, || {
        contains(cause(), "default_text_search_config")
    });
    lab.awaits_log("server warns at login");

    lab.root("ALTER ROLE ann RESET ALL");
    lab.admits(&ann);
    wait_for("its end", PATIENCE, || equal(cause(), ""));
}
